"""Check that reclaim runs while jobs depend on it."""

from __future__ import annotations

from typing import Final

from vtrr_django.domain.job import JobInfo, QueueStats
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Fact, Finding, finding
from vtrr_django.health.workers import runnable_waits, since_resume
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.stats.durations import duration
from vtrr_django.queues.stats.reader import Totals

MAX_MISSED_RUNS: Final = 3

MIN_OVERDUE_SECONDS: Final = 180.0
"""The lower bound of ``overdue_after()``. Cron and the maintenance task run once a minute."""

# The sample of scheduled jobs and their tenants that is checked for an overdue job.
_MAX_JOBS, _MAX_TENANTS = 100, 10


def overdue_after(queue: Queue) -> float:
    """Return the number of seconds after which maintenance is overdue."""
    return max(MAX_MISSED_RUNS * queue.config.reclaim_interval, MIN_OVERDUE_SECONDS)


def reclaim_finding(probe: Probe, depth: QueueStats, totals: Totals) -> Finding:
    """Return the "reclaim" finding."""
    # HEALTH_MAX_WAIT allows for longer gaps, such as between --burst runs from cron.
    limit, age = max(overdue_after(probe.queue), probe.queue.config.health_max_wait or 0.0), None
    if totals.reclaimed_at is None:
        last = "Reclaim has not run yet."
    else:
        age = (totals.now - totals.reclaimed_at).total_seconds()
        last = f"Reclaim last ran {duration(age)} ago."
    facts: dict[str, Fact] = {
        "looked_at": totals.reclaimed_at,
        "silent_seconds": age,
        "limit_seconds": limit,
        "waiting_seconds": None,
    }
    if depth.paused:
        return finding("reclaim", "ok", f"The queue is paused. {last}", **facts)
    if age is not None and age <= limit:
        return finding("reclaim", "ok", last, **facts)
    state, waited = _longest_wait(probe, depth, totals)
    facts["waiting_seconds"] = waited
    if waited is None:
        return finding("reclaim", "ok", f"{last} No jobs need it.", **facts)
    message = f"Jobs have been {state} for {duration(waited)}."
    if waited <= limit:
        return finding("reclaim", "ok", f"{last} {message}", **facts)
    fix = "Start a worker, or run vtrr_reclaim from cron."
    return finding("reclaim", "critical", f"{last} {message} {fix}", **facts)


def _longest_wait(probe: Probe, depth: QueueStats, totals: Totals) -> tuple[str, float | None]:
    """Return the state and the wait of the jobs that have needed reclaim the longest."""
    waited: dict[str, float] = {}
    if depth.leased:
        # Use the newest lease. If none has been recorded yet, it has only just started.
        since = totals.leased_at or totals.now
        waited["running"] = (totals.now - since).total_seconds()
    for job in _due_jobs(probe, depth) if depth.scheduled else ():
        if depth.now is not None and job.ready_at is not None:
            overdue = since_resume((depth.now - job.ready_at).total_seconds(), totals)
            waited["due"] = max(overdue, waited.get("due", 0.0))
    # Under Celery, reclaim replaces lost triggers. vtrr_worker polls, so it doesn't need them.
    if depth.ready and probe.queue.config.celery_queue is not None:
        for _, seconds in runnable_waits(probe, totals):
            waited["ready"] = max(seconds, waited.get("ready", 0.0))
    if not waited:
        return "", None
    state = max(waited, key=lambda name: waited[name])
    return state, waited[state]


def _due_jobs(probe: Probe, depth: QueueStats) -> list[JobInfo]:
    """Return the first due job of a few tenants that are not paused."""
    first: dict[str, JobInfo] = {}
    for job in probe.jobs("scheduled", _MAX_JOBS):
        if depth.now is not None and job.ready_at is not None and job.ready_at <= depth.now:
            first.setdefault(job.partition_key, job)
    sample = list(first.items())[:_MAX_TENANTS]
    return [
        job
        for key, job in sample
        if not any(tenant.paused for tenant in probe.tenants(key, limit=1))
    ]
