"""Check that Celery beat runs a queue's periodic task."""

from __future__ import annotations

from typing import Final

from vtrr_django.health.probe import Probe
from vtrr_django.health.reclaim import MAX_MISSED_RUNS, overdue_after
from vtrr_django.health.report import Finding, Status, finding
from vtrr_django.queues.schedules.beat_tasks import MAINTENANCE_TASK, reclaim_task
from vtrr_django.queues.stats.durations import duration
from vtrr_django.queues.stats.reader import Totals

EXPECTED_FOR: Final = 86_400.0
"""Seconds for which beat is expected to run again if django-celery-beat doesn't list the task."""


def beat_finding(probe: Probe, totals: Totals) -> Finding | None:
    """Return the "beat" finding, or None if the queue doesn't rely on beat."""
    celery = probe.queue.config.celery_queue is not None
    age = None if totals.beat_at is None else (totals.now - totals.beat_at).total_seconds()
    limit, interval, error = overdue_after(probe.queue), None, ""
    if not celery or age is None or age > limit:
        intervals, error = probe.session.beat_intervals
        task = reclaim_task(probe.queue.name) if celery else MAINTENANCE_TASK
        interval = (intervals or {}).get(task)
    if error:
        status: Status = "warning"
        message = f"The django-celery-beat periodic tasks cannot be read: {error}"
    elif celery or interval:
        status, message = _evaluate(age, interval, limit, celery=celery)
        if status != "ok" and (reclaimed := _recent_reclaim(totals, limit)):
            status, message = "ok", reclaimed
    else:
        return None
    return finding(
        "beat",
        status,
        message,
        seen_at=totals.beat_at,
        silent_seconds=age,
        interval_seconds=interval or None,
    )


def _recent_reclaim(totals: Totals, limit: float) -> str | None:
    """Return a message if another process does beat's work, whose messages wait in a backlog."""
    if totals.reclaimed_at is None:
        return None
    age = (totals.now - totals.reclaimed_at).total_seconds()
    if age > limit:
        return None
    return (
        f"A worker or vtrr_reclaim maintained the queue {duration(age)} ago. Beat's task has not "
        "run recently, which is normal while Celery's workers are busy. Otherwise, check that beat "
        "is running."
    )


def _evaluate(
    age: float | None, interval: float | None, limit: float, *, celery: bool
) -> tuple[Status, str]:
    if celery:
        task, queue = "The periodic reclaim task", "the reclaim task's Celery queue"
    else:
        task, queue = "The periodic maintenance task", f"the Celery queue of {MAINTENANCE_TASK}"
    fix = f"Check that Celery beat is running and that a worker consumes {queue}."
    fallback = "Workers and vtrr_reclaim can do its work."
    if age is None:
        if not interval:
            return "ok", f"Celery beat has not run yet. {fallback}"
        return "warning", f"{task} is enabled in django-celery-beat but has never run. {fix}"
    last_run = f"{task} last ran {duration(age)} ago."
    if interval == 0:
        return "ok", f"{last_run} The task is disabled in django-celery-beat."
    if age <= max(limit, MAX_MISSED_RUNS * (interval or 0.0)):
        return "ok", last_run
    if interval is None and age > EXPECTED_FOR:
        return "ok", f"{last_run} Beat appears to be no longer in use. {fallback}"
    return "warning", f"{last_run} {fix}"
