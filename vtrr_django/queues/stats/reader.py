"""Read statistics for the admin, metrics and health checks."""

from __future__ import annotations

import json
from collections import defaultdict
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, NamedTuple

from django.db.models import BigIntegerField, Case, ExpressionWrapper, F, Max, Sum, When

from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.execution.worker_id import place_of
from vtrr_django.models import (
    CompletedJob,
    FailedAttempt,
    FailedJob,
    PartitionSample,
    QueueSample,
    QueueTotals,
    ScheduleState,
    TaskSample,
    TaskTotals,
    WorkerSighting,
)
from vtrr_django.queues.stats.counts import COUNTERS, MAX_WORKERS, TaskCounts, TenantCounts
from vtrr_django.queues.stats.forecast import Finishes
from vtrr_django.queues.stats.histogram import Histogram
from vtrr_django.queues.stats.writer import MINUTE, TENANT_STEP, floor

HOUR: Final = timedelta(hours=1)

ALIVE: Final = timedelta(seconds=60)
"""A worker seen within this time is considered alive. Workers report every ten seconds."""

MAX_ATTEMPTS: Final = 20

MAX_HISTORY_COUNT: Final = 100_000
"""History counts stop at one more than this. Counting a million rows takes half a second."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Totals:
    """A queue's ``QueueTotals`` row, with the database's current time.

    ``counts`` is keyed by ``COUNTERS``. Timestamps are None if the event has not happened yet.
    ``reclaimed_at`` is accurate to about 30 seconds.
    """

    counts: dict[str, int]
    waits: Histogram
    runs: Histogram
    leased_at: datetime | None
    reclaimed_at: datetime | None
    beat_at: datetime | None
    unknown_at: datetime | None
    resumed_at: datetime | None
    now: datetime


@dataclass(frozen=True, kw_only=True, slots=True)
class Minute:
    """One minute of statistics. The gauges are None if the minute was not sampled."""

    at: datetime
    leases: int = 0
    completed: int = 0
    failed: int = 0
    reclaimed: int = 0
    ready: int | None = None
    scheduled: int | None = None
    leased: int | None = None
    oldest_wait: float | None = None
    waiting: dict[str, int] = field(default_factory=dict)


@dataclass(frozen=True, kw_only=True, slots=True)
class SeenWorker:
    """A worker seen in the last 24 hours."""

    worker_id: str
    started_at: datetime
    seen_at: datetime
    leased_at: datetime | None
    jobs: int
    holding: int


class TenantActivity(NamedTuple):
    """Tenants' recent statistics, with the database's current time."""

    tenants: dict[str, TenantCounts]
    finishes: dict[str, Finishes]
    now: datetime


@dataclass(kw_only=True, slots=True)
class QueueActivity:
    """A queue's finished jobs and workers, according to its database.

    Attributes:
        now: The database's time.
        completed: The number of completed jobs in the history, or 0 unless it was requested.
        failed: The number of failed jobs in the history, except stopped ones.
        unknown_task_at: When a worker last received a job for an unregistered task.
        has_schedules: Whether a worker has seen a schedule of the queue that is not paused.
        minutes: The last hour, oldest first.
        workers: The number of active workers.
        worker_seen_at: When a worker was last seen, if that was within a day.
    """

    now: datetime
    completed: int
    failed: int
    unknown_task_at: datetime | None
    has_schedules: bool = False
    minutes: list[Minute] = field(default_factory=list)
    workers: int = 0
    worker_seen_at: datetime | None = None


class StatisticsReader:
    """Reads one queue's statistics. Methods raise StoreUnavailable if the database fails."""

    def __init__(self, name: str, store: Store) -> None:
        self.name = name
        self.store = store

    def _rows(self, model: Any) -> Any:
        return model._default_manager.using(self.store.alias).filter(queue=self.name)

    def totals(self) -> Totals:
        """Return the cumulative counters and the times of the latest events."""
        row = self.store.with_retries(self._rows(QueueTotals).first) or QueueTotals()
        return Totals(
            counts={name: getattr(row, name) for name in COUNTERS},
            waits=Histogram.load(row.waits),
            runs=Histogram.load(row.runs),
            leased_at=row.leased_at,
            reclaimed_at=row.reclaimed_at,
            beat_at=row.beat_at,
            unknown_at=row.unknown_at,
            resumed_at=row.resumed_at,
            now=from_microseconds(self.store.now()),
        )

    def minutes(self, past: timedelta = HOUR) -> list[Minute]:
        """Return every minute from ``past`` ago until now, including minutes without data."""
        last = floor(from_microseconds(self.store.now()), MINUTE)
        first = floor(last - past, MINUTE)
        samples = self._rows(QueueSample).filter(at__gte=first, at__lte=last)
        minutes = {}
        for row in self.store.with_retries(
            lambda: list(samples.values(*Minute.__dataclass_fields__))
        ):
            row["waiting"] = json.loads(row["waiting"] or "{}")
            minutes[row["at"]] = Minute(**row)
        starts = (first + n * MINUTE for n in range((last - first) // MINUTE + 1))
        return [minutes.get(at) or Minute(at=at) for at in starts]

    def tenants(
        self, partition_keys: Sequence[str] | None = None, past: timedelta = HOUR
    ) -> dict[str, TenantCounts]:
        """Return each tenant's activity during roughly the last ``past``, up to two hours.

        Without ``partition_keys``, this returns all tenants, including ``OTHER_TENANTS``.
        """
        return self.activity(partition_keys, past).tenants

    def has_tenants(self) -> bool:
        """Return whether any job with a tenant has run in roughly the last hour."""
        samples = self._samples(PartitionSample, from_microseconds(self.store.now()) - HOUR)
        return bool(self.store.with_retries(samples.exclude(partition_key="").exists))

    def activity(
        self, partition_keys: Sequence[str] | None = None, past: timedelta = HOUR
    ) -> TenantActivity:
        """Return the result of :meth:`tenants`, and when those tenants' jobs finished."""
        counters = ("leases", "completed", "failed", "retried", "worker_seconds")
        columns = ("partition_key", *counters, "waits", "start", "finishes")
        now, finishes = from_microseconds(self.store.now()), defaultdict[str, Finishes](Finishes)
        # Converting thousands of timestamps is slow, and few of them are needed.
        start = ExpressionWrapper(F("at"), BigIntegerField())
        samples = self._samples(PartitionSample, now - past).annotate(start=start)
        tenants: dict[str, TenantCounts] = {}
        for rows in (
            [samples] if partition_keys is None else _filter_in_chunks(partition_keys, samples)
        ):
            found: list[Any] = self.store.with_retries(partial(list, rows.values_list(*columns)))
            for key, leases, completed, failed, retried, seconds, waits, at, slots in found:
                tenant = tenants.get(key)
                if tenant is None:
                    tenant = tenants[key] = TenantCounts()
                tenant.leases += leases
                tenant.completed += completed
                tenant.failed += failed
                tenant.retried += retried
                tenant.worker_seconds += seconds
                tenant.waits.merge_dump(waits)
                finishes[key].samples.append((at, slots))
        for key, tenant in tenants.items():
            jobs = tenant.completed + tenant.failed
            finishes[key].seconds_per_job = tenant.worker_seconds / (jobs or 1)
        return TenantActivity(tenants, finishes, now)

    def tasks(self, past: timedelta | None = HOUR) -> dict[str, TaskCounts]:
        """Return each task's attempts during roughly the last ``past``, up to two hours.

        None returns the cumulative counts. The result may include ``OTHER_TASKS``.
        """
        rows = self._rows(TaskTotals)
        if past is not None:
            rows = self._samples(TaskSample, from_microseconds(self.store.now()) - past)
        rows = rows.values_list("task_name", "completed", "failed", "retried", "runs")
        tasks: dict[str, TaskCounts] = {}
        for name, completed, failed, retried, runs in self.store.with_retries(lambda: list(rows)):
            more = TaskCounts(completed, failed, retried, Histogram.load(runs))
            tasks.setdefault(name, TaskCounts()).merge(more)
        return tasks

    def worker_seconds(
        self, partition_keys: Sequence[str], past: timedelta = HOUR
    ) -> tuple[dict[str, float], float]:
        """Return the recent worker time of the given tenants, and the total of all tenants."""
        since = from_microseconds(self.store.now()) - past
        samples = self._samples(PartitionSample, since).order_by()
        total_seconds = Sum("worker_seconds")
        keys = list(dict.fromkeys(partition_keys))
        if not keys:
            found = self.store.with_retries(lambda: samples.aggregate(sum=total_seconds))
            return {}, found["sum"] or 0.0
        first, more = keys[:MAX_KEYS], keys[MAX_KEYS:]
        # Other tenants are grouped under NULL, so that one scan also gives the total.
        name = Case(When(partition_key__in=first, then="partition_key"))
        sums = samples.annotate(name=name).values_list("name").annotate(sum=total_seconds)
        seconds: dict[Any, float] = self.store.with_retries(partial(dict, sums))
        total = sum(seconds.values(), 0.0)
        seconds.pop(None, None)
        for rows in _filter_in_chunks(more, samples):
            sums = rows.values_list("partition_key").annotate(sum=total_seconds)
            seconds |= self.store.with_retries(partial(dict, sums))
        return seconds, total

    def _samples(self, model: Any, since: datetime) -> Any:
        return self._rows(model).filter(at__gte=floor(since, TENANT_STEP))

    def attempts(self, job_id: str) -> list[FailedAttempt]:
        """Return a job's most recent failed attempts that were retried, newest first."""
        newest = self._rows(FailedAttempt).filter(job_id=job_id).order_by("-at", "-pk")
        return self.store.with_retries(lambda: list(newest[:MAX_ATTEMPTS]))

    def recent_attempts(self, limit: int = 500) -> list[FailedAttempt]:
        """Return the newest failed attempts of the last hour that were retried, for all jobs."""
        since = from_microseconds(self.store.now()) - HOUR
        newest = self._rows(FailedAttempt).filter(at__gte=since).order_by("-at")
        return self.store.with_retries(lambda: list(newest[:limit]))

    def workers(self) -> list[SeenWorker]:
        """Return the workers of the last 24 hours, most recently seen first."""
        names = tuple(SeenWorker.__dataclass_fields__)
        rows = self._rows(WorkerSighting).order_by("-seen_at", "worker_id")
        found = self.store.with_retries(lambda: list(rows.values(*names)[:MAX_WORKERS]))
        return [SeenWorker(**row) for row in found]


def count_history(
    store: Store, names: Sequence[str], *, completed: bool = False
) -> dict[str, QueueActivity]:
    """Count the failed jobs of several queues in one query, without minutes or workers.

    Completed jobs are much more numerous, so their count is 0 unless ``completed`` is set.
    """
    count = "(SELECT COUNT(*) FROM (SELECT 1 FROM {} WHERE queue = %s{} LIMIT {}) t)"
    columns = [
        count.format(CompletedJob._meta.db_table, "", MAX_HISTORY_COUNT + 1 if completed else 0),
        count.format(
            FailedJob._meta.db_table, f" AND error_class <> '{STOPPED}'", MAX_HISTORY_COUNT + 1
        ),
        f"(SELECT unknown_at FROM {QueueTotals._meta.db_table} WHERE queue = %s)",
        f"(SELECT COUNT(active_since) FROM {ScheduleState._meta.db_table} WHERE queue = %s)",
    ]
    params = [name for name in names for _ in columns]
    [row] = store.read(f"SELECT {', '.join(columns * len(names))}", params)
    now = from_microseconds(store.now())
    values = zip(names, row[0::4], row[1::4], row[2::4], row[3::4], strict=True)
    return {
        name: QueueActivity(
            now=now,
            completed=int(completed),
            failed=int(failed),
            unknown_task_at=unknown_at and from_microseconds(unknown_at),
            has_schedules=bool(schedules),
        )
        for name, completed, failed, unknown_at, schedules in values
    }


def load_activity(store: Store, names: Sequence[str], completed: bool) -> dict[str, QueueActivity]:
    """Like :func:`count_history`, but also load the last hour's minutes and the workers."""
    result = count_history(store, names, completed=completed)
    now = result[names[0]].now
    start = floor(now, MINUTE) - HOUR
    samples = QueueSample.objects.using(store.alias).filter(queue__in=names, at__gte=start)
    rows = store.with_retries(
        lambda: list(samples.values_list("queue", "at", "completed", "failed"))
    )
    counts = {(name, at): (completed, failed) for name, at, completed, failed in rows}
    for name, activity in result.items():
        for n in range(HOUR // MINUTE + 1):
            at = start + n * MINUTE
            done, failed = counts.get((name, at), (0, 0))
            activity.minutes.append(Minute(at=at, completed=done, failed=failed))

    # Inactive workers are grouped under NULL, so that one query also finds the last of those.
    workers = (
        WorkerSighting.objects.using(store.alias)
        .filter(queue__in=names)
        .annotate(active_id=Case(When(seen_at__gte=now - ALIVE, then="worker_id")))
        .values_list("queue", "active_id")
        .annotate(last=Max("seen_at"))
    )
    places = defaultdict[str, set[object]](set)
    for name, worker_id, seen_at in store.with_retries(lambda: list(workers)):
        activity = result[name]
        activity.worker_seen_at = max(seen_at, activity.worker_seen_at or seen_at)
        if worker_id is not None:
            places[name].add(place_of(worker_id))
            activity.workers = len(places[name])
    return result


def is_active(worker: SeenWorker, now: datetime) -> bool:
    """Return whether a worker was seen in the last minute."""
    return now - worker.seen_at <= ALIVE


def active_workers(workers: Sequence[SeenWorker], now: datetime) -> list[SeenWorker]:
    """Return the active ones of ``StatisticsReader.workers()``, except replaced processes."""
    newest: dict[object, SeenWorker] = {}
    for worker in workers:
        if is_active(worker, now):
            newest.setdefault(place_of(worker.worker_id), worker)
    return list(newest.values())


def busy_workers(store: Store, queues: Sequence[str], since: datetime) -> set[str]:
    """Return the ids of recently seen workers that hold a lease on any of these queues."""
    rows = WorkerSighting.objects.using(store.alias).filter(
        queue__in=queues, seen_at__gte=since, holding__gt=0
    )
    return store.with_retries(lambda: set(rows.values_list("worker_id", flat=True)))


def _filter_in_chunks(partition_keys: Sequence[str], samples: Any) -> Iterator[Any]:
    for keys in chunked(list(dict.fromkeys(partition_keys)), MAX_KEYS):
        yield samples.filter(partition_key__in=keys)
