"""Run the health check, including the store, backlog and outbox findings."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import QueueStats
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.health.beat import beat_finding
from vtrr_django.health.blocked import (
    limits_finding,
    paused_tasks_finding,
    rate_finding,
    starving_finding,
)
from vtrr_django.health.locks import locks_finding
from vtrr_django.health.probe import Probe, ProbeSession
from vtrr_django.health.reclaim import overdue_after, reclaim_finding
from vtrr_django.health.report import Fact, Finding, HealthReport, QueueHealth, Status, finding
from vtrr_django.health.schedules import schedules_finding
from vtrr_django.health.status import reached_limit
from vtrr_django.health.stores import losses_finding, orphans_finding, unsent_finding
from vtrr_django.health.tenants import tenants_finding
from vtrr_django.health.workers import workers_finding
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.durations import duration
from vtrr_django.queues.stats.reader import Totals

MAX_OUTBOX_JOBS: Final = 10_000
"""Workers empty the Redis outbox every second, so more jobs than this indicate a problem."""

MAX_MEMORY_USE: Final = 0.9
"""A full Redis stays just below its limit while workers finish jobs, so this is a warning."""


def check_health(queues: Iterable[Queue] | None = None) -> HealthReport:
    """Check each queue's store, workers, backlog, reclaim, schedules and Celery beat.

    An unavailable store or database is reported as a finding and never raises an exception. The
    check waits for each one only once, until its client times out.

    Args:
        queues: The queues to check. Defaults to all configured queues and each ``VTRRQueue``.
    """
    return _check(ProbeSession.probe_all, queues)


def check_recent_health() -> HealthReport:
    """Check all queues for a view. The counts of a large queue may be a few seconds old."""
    return _check(ProbeSession.probe_recent, None)


@repeatable()
def _check(
    probe: Callable[[ProbeSession, list[Queue]], list[Probe]], queues: Iterable[Queue] | None
) -> HealthReport:
    try:
        probes = probe(
            ProbeSession(), list(declared_queues().values() if queues is None else queues)
        )
    except ConfigurationError as error:
        return HealthReport(queues=(), findings=(finding("settings", "critical", str(error)),))
    return HealthReport(queues=tuple(map(_check_queue, probes)))


def _check_queue(probe: Probe) -> QueueHealth:
    results = _run_checks(probe, probe.stats, probe.totals)
    errors, findings = (probe.error, probe.history_error), []
    for result in results:
        if (probe.error, probe.history_error) != errors:
            break  # A query has just failed, so this result is based on missing data.
        if result is not None:
            findings.append(result)
    return QueueHealth(
        queue=probe.queue.name, findings=(_store(probe), _database(probe), *findings)
    )


def _run_checks(
    probe: Probe, depth: QueueStats | None, totals: Totals | None
) -> Iterator[Finding | None]:
    if depth is not None:
        yield paused_tasks_finding(depth)
        yield _backlog(probe, depth)
        yield _age(probe, depth)
        yield starving_finding(probe, depth)
        yield limits_finding(probe)
        if totals is not None:
            yield rate_finding(probe, depth)
            yield locks_finding(probe, depth)
            yield workers_finding(probe, depth, totals)
            yield reclaim_finding(probe, depth, totals)
            yield tenants_finding(probe, depth, totals)
            yield orphans_finding(probe)
            yield losses_finding(probe)
        yield _outbox(probe, depth)
    if totals is not None and not probe.queue.holds_for:
        yield unsent_finding(probe)
        yield beat_finding(probe, totals)
        yield schedules_finding(probe, totals.now)


def _store_state(probe: Probe) -> tuple[Status, str]:
    """Return whether a store that can be read also accepts jobs."""
    engine = probe.queue.engine
    refusal = "New jobs wait in the database." if engine.is_reliable else "Jobs cannot be enqueued."
    if problem := probe.query_store(engine.replication_problem, "counting replicas"):
        return "critical", f"{refusal} {problem}"
    store = {"orm": "The database", "redis": "Redis"}.get(probe.queue.config.engine, "The store")
    memory = probe.query_store(engine.memory_use, "measuring memory") or 0.0
    if memory < MAX_MEMORY_USE:
        return "ok", f"{store} is available."
    advice = f" {engine.memory_advice()}".rstrip()
    if memory >= 1:
        return "critical", f"{refusal} {store} has reached its maxmemory.{advice}"
    return "warning", f"{store} is using {memory:.0%} of its maxmemory.{advice}"


def _store(probe: Probe) -> Finding:
    if (depth := probe.stats) is not None:
        status, state = _store_state(probe)
    if depth is None or probe.error:
        return finding("store", "critical", f"The queue cannot be read. {probe.error}")
    paused = " The queue is paused." if depth.paused else ""
    counts = f"{depth.ready:,} ready, {depth.scheduled:,} scheduled, {depth.leased:,} running"
    return finding(
        "store",
        status,
        f"{state} Jobs: {counts}.{paused}",
        paused=depth.paused,
        ready=depth.ready,
        scheduled=depth.scheduled,
        leased=depth.leased,
        partitions_waiting=depth.partitions_waiting,
        oldest_wait_seconds=depth.oldest_wait_seconds,
    )


def _database(probe: Probe) -> Finding:
    alias, problem = probe.queue.config.database, probe.history_error
    if problem:
        return finding(
            "database",
            "critical",
            f"The statistics in database {alias!r} are unavailable, so workers and reclaim were "
            f"not checked. {problem}",
            database=alias,
        )
    return finding(
        "database", "ok", f"The statistics in database {alias!r} are available.", database=alias
    )


def _backlog(probe: Probe, depth: QueueStats) -> Finding | None:
    limit = probe.queue.config.health_max_ready
    if limit is None:
        return None
    paused = "The queue is paused. " if depth.paused else ""
    message = f"{paused}Ready jobs: {depth.ready:,}. HEALTH_MAX_READY is {limit:,}."
    status: Status = "critical" if depth.ready > limit and not paused else "ok"
    return finding("backlog", status, message, ready=depth.ready, limit=limit)


def _age(probe: Probe, depth: QueueStats) -> Finding | None:
    limit, wait = probe.queue.config.health_max_wait, depth.oldest_wait_seconds
    if limit is None:
        return None
    paused = "The queue is paused. " if depth.paused else ""
    if wait > limit and not paused:
        tenants = [tenant for tenant in probe.waiting if not tenant.paused]
        wait = max((probe.wait_seconds(tenant, limit) for tenant in tenants), default=0.0)
    message = (
        f"{paused}The oldest ready job has waited {duration(wait)}, excluding paused tenants "
        f"and rate limits. HEALTH_MAX_WAIT is {duration(limit)}."
    )
    if reached := reached_limit(probe):
        message += f" The queue has reached its LIMIT of {reached:,}."
    status: Status = "critical" if wait > limit and not paused else "ok"
    return finding("age", status, message, oldest_wait_seconds=wait, limit_seconds=limit)


def _outbox(probe: Probe, depth: QueueStats) -> Finding | None:
    if depth.outbox is None:
        return None
    count, seconds, limit = depth.outbox, depth.outbox_seconds, overdue_after(probe.queue)
    facts: dict[str, Fact] = {"jobs": count, "oldest_seconds": seconds, "limit_seconds": limit}
    if not count:
        return finding(
            "outbox", "ok", "All finished jobs have been written to the history.", **facts
        )
    message = (
        f"Finished jobs not yet written to the history: {count:,}. The oldest finished "
        f"{duration(seconds)} ago."
    )
    if seconds <= limit and count <= MAX_OUTBOX_JOBS:
        return finding("outbox", "ok", message, **facts)
    fix = "Check the worker log for database errors, or run vtrr_reclaim."
    return finding("outbox", "warning", f"{message} {fix}", **facts)
