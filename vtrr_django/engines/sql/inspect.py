"""Count the jobs of queues and partitions."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

from django.db.models import Count, Min, Q

from vtrr_django.db.cursor import MAX_KEYS, placeholders
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import Due, PartitionStats, QueueStats, tenant_may_run
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.task_pauses import decode_pauses
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.domain.leasing.limits import SLACK, availability
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.per_tenant import varies
from vtrr_django.engines.sql.partition_rows import PARTITION_COLUMNS, PartitionRow
from vtrr_django.models import Job
from vtrr_django.models.tables import JOB, JOB_ORDER, LEASED, PARTITION, QUEUE, READY, SCHEDULED

_QUEUES_PER_QUERY = 25
"""This is small because each result row has four columns for every queue in the query."""

_TENANTS_PER_COUNT = 50

_MAX_SHARES = 10_000


def depths(store: Store, names: Sequence[str]) -> list[QueueStats]:
    """Count the live jobs of several queues in one database, using index-only scans."""
    return [stats for chunk in chunked(names, _QUEUES_PER_QUERY) for stats in _depths(store, chunk)]


def status(store: Store, name: str) -> QueueStats:
    """Like :func:`depths`, but only count the leased jobs."""
    return next(_depths(store, [name], f" AND state = {LEASED}"))


def _depths(store: Store, names: Sequence[str], where: str = "") -> Iterator[QueueStats]:
    clock = store.dialect.clock
    queues = ", ".join(
        f"(SELECT paused FROM {QUEUE} WHERE queue = %s) AS paused_{n}, "
        f"(SELECT throttled_until FROM {QUEUE} WHERE queue = %s) AS throttled_{n}, "
        f"(SELECT MIN(scheduled_at) FROM {JOB} WHERE queue = %s AND state = %s) AS oldest_{n}"
        for n in range(len(names))
    )
    # MariaDB writes a derived table to disk if it has a text column.
    tasks = ", ".join([f"(SELECT task_pauses FROM {QUEUE} WHERE queue = %s)"] * len(names))
    # If it has to group by a constant column, MariaDB sorts the jobs instead of using the index.
    queue, groups = ("queue", "queue, state") if len(names) > 1 else ("MIN(queue)", "state")
    rows = store.read(
        f"SELECT parts.*, queues.*, {tasks} FROM (SELECT {clock} AS now, {queues}) queues "
        f"LEFT JOIN (SELECT name, state, SUM(jobs), COUNT(*) FROM (SELECT {queue} AS name, state, "
        f"COUNT(*) AS jobs FROM {JOB} WHERE queue IN {placeholders(names)}{where} "
        f"GROUP BY {groups}, partition_key) by_partition GROUP BY name, state) parts ON 1 = 1",
        [
            *names,
            *store.dialect.clock_params(),
            *(value for name in names for value in (name, name, name, READY)),
            *names,
        ],
    )
    # Without live jobs there is one row, in which all of a queue's columns are NULL.
    counts = {(row[0], row[1]): (int(row[2]), int(row[3])) for row in rows if row[0] is not None}
    _, _, _, _, now, *columns = rows[0]
    states, pauses = chunked(columns[: -len(names)], 3), columns[-len(names) :]
    for name, (paused, throttled, oldest), text in zip(names, states, pauses, strict=True):
        ready, waiting = counts.get((name, READY), (0, 0))
        yield QueueStats(
            paused=bool(paused),
            ready=ready,
            scheduled=counts.get((name, SCHEDULED), (0, 0))[0],
            leased=counts.get((name, LEASED), (0, 0))[0],
            partitions_waiting=waiting,
            oldest_ready_at=None if oldest is None else from_microseconds(oldest),
            now=from_microseconds(int(now)),
            task_pauses=decode_pauses(text),
            **availability(0, throttled, int(now)),
        )


def dues(
    store: Store, configs: Mapping[str, QueueConfig], depths: Mapping[str, QueueStats]
) -> dict[str, Due]:
    """Return why each queue's jobs are waiting, in at most two queries.

    This compares the numbers of blocked partitions and of those with ready jobs. Searching for a
    runnable job would scan all jobs when there is none.
    """
    waiting = {name: config for name, config in configs.items() if depths[name].ready}
    counts = _count_blocked(store, waiting) if waiting else {}
    overdue = _overdue_queues(store, [name for name in configs if depths[name].scheduled])
    found = {}
    for name in configs:
        blocked, by_rate = counts.get(name, (0, 0))
        held = 0 < depths[name].partitions_waiting <= blocked
        found[name] = Due(held=held, overdue=name in overdue, rate_limited=held and by_rate > 0)
    return found


def _overdue_queues(store: Store, names: Sequence[str]) -> set[str]:
    if not names:
        return set()
    columns = ", ".join(
        f"(SELECT MIN(scheduled_at) FROM {JOB} WHERE queue = %s AND state = %s) AS due_{n}"
        for n in range(len(names))
    )
    [[now, *dues]] = store.read(
        f"SELECT {store.dialect.clock} AS now, {columns}",
        [*store.dialect.clock_params(), *(value for name in names for value in (name, SCHEDULED))],
    )
    return {
        name
        for name, due in zip(names, dues, strict=True)
        if due is not None and due <= now  # The job may have been promoted since the count.
    }


def _count_blocked(store: Store, configs: Mapping[str, QueueConfig]) -> dict[str, tuple[int, int]]:
    """Count each queue's partitions that can't run their ready jobs, and its rate-limited ones.

    The query is grouped because PostgreSQL takes seconds to compile one expression per queue.
    """
    names = list(configs)
    by_limit: dict[str, list[str]] = {}
    for name, config in configs.items():
        by_limit.setdefault(_limit_sql(config), []).append(name)
    limits = " ".join(
        f"WHEN p.queue IN {placeholders(queues)} THEN {limit}" for limit, queues in by_limit.items()
    )
    by_rate, clock = (
        f"p.blocked_until > {store.dialect.clock} - {SLACK}",
        store.dialect.clock_params(),
    )
    # In an outer join, MariaDB would compare every partition with every running one.
    at_limit = (
        f"SELECT p.id FROM (SELECT queue, partition_key, COUNT(*) AS jobs FROM {JOB} "
        f"WHERE queue IN {placeholders(names)} AND state = %s GROUP BY queue, partition_key"
        f") leased JOIN {PARTITION} p ON p.queue = leased.queue "
        f"AND p.partition_key = leased.partition_key WHERE leased.jobs >= CASE {limits} END"
    )
    rows = store.read(
        f"SELECT p.queue, COUNT(CASE WHEN {by_rate} THEN 1 END), COUNT(CASE WHEN {by_rate} "
        f"OR p.paused OR p.id IN ({at_limit}) THEN ("
        f"SELECT 1 FROM {JOB}{store.dialect.using('vtrr_job_line')} WHERE queue = p.queue "
        f"AND state = %s AND partition_key = p.partition_key ORDER BY {JOB_ORDER} LIMIT 1"
        f") END) FROM {PARTITION} p WHERE p.queue IN {placeholders(names)} GROUP BY p.queue",
        [
            *clock * 2,
            *names,
            LEASED,
            *(name for queues in by_limit.values() for name in queues),
            READY,
            *names,
        ],
    )
    return {queue: (blocked, limited) for queue, limited, blocked in rows}


def _limit_sql(config: QueueConfig) -> str:
    own, default, cap = "p.in_flight_limit", config.effective_limit(None), config.partition_cap
    if varies(config.partition_limit):
        own = f"COALESCE({own}, p.declared_limit)"
    if default is None:
        return own
    capped = own if cap is None else f"CASE WHEN {own} > {cap:d} THEN {cap:d} ELSE {own} END"
    return f"COALESCE({capped}, {default:d})"


def partitions(
    store: Store, queue: str, config: QueueConfig, partition_key: str | None, limit: int
) -> list[PartitionStats]:
    """Return the statistics of one partition, or of the ``limit`` with the most ready jobs."""
    if partition_key is None and limit <= MAX_KEYS:
        counts = _busiest(Job.objects.using(store.alias).filter(queue=queue), limit)
    else:
        # For many partitions, one scan of all jobs is faster than selecting them first.
        counts = _counts(store, queue, partition_key, limit)
    # Reading up to twice as many rows as needed is faster than sending thousands of keys.
    most = 2 * len(counts) if partition_key is None else 0
    period, current, now, stored = _queue_state(store, queue, most)
    if partition_key is not None:
        rows = _partition_rows(store, queue, [partition_key])
    elif stored < most:
        rows = _partition_rows(store, queue, None)
    else:
        rows = _partition_rows(store, queue, list(counts), configured=limit, now=now)
    idle = sorted(
        key for key, row in rows.items() if key not in counts and _is_configured(row, now)
    )
    stats = []
    for key in [*counts, *idle][:limit]:
        row = rows.get(key) or PartitionRow()
        virtual_time = row.virtual_time if row.period == period else 0.0
        fields = row.describe(config, now) | counts.get(key, {})
        # The row's own flag is outdated until a lease has seen the newest jobs.
        can_run = bool(fields.get("ready")) and tenant_may_run(
            row.paused, fields.get("rate_limited"), fields["limit"], fields.get("leased", 0)
        )
        if can_run and not row.eligible:
            virtual_time = max(virtual_time, current)
        tenant = PartitionStats(
            partition_key=key,
            share=row.effective_share,
            paused=bool(row.paused),
            virtual_time=virtual_time,
            lag=max(0.0, virtual_time - current),
            candidate=can_run,
            **fields,
        )
        stats.append(tenant)
    return stats


def _is_configured(row: PartitionRow, now: int) -> bool:
    return bool(row.share or row.paused or row.is_configured(now))


def _queue_state(store: Store, queue: str, most: int) -> tuple[int, float, int, int]:
    """Return the count of virtual time resets, the virtual time, the clock and the tenant count."""
    period = f"(SELECT period FROM {QUEUE} WHERE queue = %s)"
    [(number, tag, now, stored)] = store.read(
        f"SELECT {period}, (SELECT leased_tag FROM {PARTITION} WHERE queue = %s "
        f"AND period = {period} ORDER BY leased_tag DESC LIMIT 1), {store.dialect.clock}, "
        f"(SELECT COUNT(*) FROM (SELECT 1 FROM {PARTITION} WHERE queue = %s LIMIT {most:d}) found)",
        [queue, queue, queue, *store.dialect.clock_params(), queue],
    )
    return number or 1, max(FIRST_TAG, tag or 0.0), int(now), stored  # now is in microseconds.


def count_waiting(store: Store, queue: str, keys: Sequence[str], most: int) -> dict[str, int]:
    """Count each partition's ready and scheduled jobs, up to ``most`` of each."""
    column = " + ".join(
        f"(SELECT COUNT(*) FROM (SELECT 1 FROM {JOB}{store.dialect.using('vtrr_job_line')} "
        f"WHERE queue = %s AND state = {state:d} AND partition_key = %s "
        f"ORDER BY {JOB_ORDER} LIMIT {most:d}) jobs)"
        for state in (READY, SCHEDULED)
    )
    counts: dict[str, int] = {}
    for chunk in chunked(keys, _TENANTS_PER_COUNT):
        params = [value for key in chunk for value in (queue, key, queue, key)]
        [row] = store.read(f"SELECT {', '.join([column] * len(chunk))}", params)
        counts.update(zip(chunk, row, strict=True))
    return counts


def waiting_share(store: Store, queue: str) -> float:
    """Return the sum of the shares of the partitions that can run a job."""
    [(total,)] = store.read(
        f"SELECT SUM(share) FROM (SELECT COALESCE(share, declared_share) AS share FROM {PARTITION}"
        f"{store.dialect.using('vtrr_partition_next')} WHERE queue = %s AND eligible = %s "
        f"ORDER BY virtual_time LIMIT {_MAX_SHARES}) waiting",
        [queue, True],
    )
    return float(total or 0.0)


def _partition_rows(
    store: Store,
    queue: str,
    keys: Sequence[str] | None,
    configured: int | None = None,
    now: int = 0,
) -> dict[str, PartitionRow]:
    """Read the partitions in ``keys`` (all if None), plus up to ``configured`` with settings."""
    select = f"SELECT {PARTITION_COLUMNS} FROM {PARTITION} WHERE queue = %s"
    selects, params = [], list[Any]()
    if keys is None:
        selects.append(select)
        params.append(queue)
    elif keys:
        selects.append(f"{select} AND partition_key IN {placeholders(keys)}")
        params += [queue, *keys]
    if configured is not None:
        selects.append(
            f"SELECT * FROM ({select} "
            "AND (share IS NOT NULL OR in_flight_limit IS NOT NULL OR paused "
            f"OR rate IS NOT NULL OR throttled_until > {now:d}) "
            "ORDER BY partition_key LIMIT %s) configured"
        )
        params += [queue, configured]
    rows = (PartitionRow(*row) for row in store.read(" UNION ALL ".join(selects), params))
    return {row.partition_key: row for row in rows}


def _counts(store: Store, queue: str, key: str | None, limit: int) -> dict[str, dict[str, Any]]:
    """Count the jobs of one partition, or of the ``limit`` that have the most ready jobs."""
    jobs, params = f"{JOB} WHERE queue = %s", [queue]
    if key is not None:  # The index has the state first, so all jobs would be read without it.
        jobs = (
            f"{JOB}{store.dialect.hint('vtrr_job_line')} WHERE queue = %s "
            f"AND state IN ({SCHEDULED}, {READY}, {LEASED}) AND partition_key = %s"
        )
        params.append(key)
    rows = store.read(
        f"SELECT partition_key, COUNT(CASE WHEN state = {READY} THEN 1 END) AS ready, "
        f"COUNT(CASE WHEN state = {SCHEDULED} THEN 1 END), "
        f"COUNT(CASE WHEN state = {LEASED} THEN 1 END), "
        f"MIN(CASE WHEN state = {READY} THEN scheduled_at END) FROM {jobs} "
        f"GROUP BY partition_key ORDER BY ready DESC, partition_key LIMIT {limit:d}",
        params,
    )
    return {
        partition_key: {
            "ready": ready,
            "scheduled": scheduled,
            "leased": leased,
            "oldest_ready_at": None if oldest is None else from_microseconds(oldest),
        }
        for partition_key, ready, scheduled, leased, oldest in rows
    }


def _busiest(jobs: Any, limit: int) -> dict[str, dict[str, Any]]:
    by_key = jobs.order_by().values("partition_key")
    ready = by_key.filter(state=State.READY).annotate(
        ready=Count("seq"), oldest_ready_at=Min("scheduled_at")
    )
    busiest = ready.order_by("-ready", "partition_key")[:limit]
    counts = {row.pop("partition_key"): row for row in busiest}
    others = by_key.filter(state__in=(State.SCHEDULED, State.LEASED)).annotate(
        scheduled=Count("seq", filter=Q(state=State.SCHEDULED)),
        leased=Count("seq", filter=Q(state=State.LEASED)),
    )
    if len(counts) == limit:
        others = others.filter(partition_key__in=counts)
    for row in others.order_by("partition_key"):
        counts.setdefault(row.pop("partition_key"), {}).update(row)
    return dict(islice(counts.items(), limit))
