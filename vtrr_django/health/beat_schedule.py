"""Read the schedule of this app's tasks from django-celery-beat."""

from __future__ import annotations

from typing import Final

from django.apps import apps
from django.db import router
from django.db.models import Q

from vtrr_django.db.store import Store
from vtrr_django.queues.schedules.beat_tasks import MAINTENANCE_TASK, RECLAIM_TASK_PREFIX

BEAT: Final[str] = "django_celery_beat"

_CALENDAR_INTERVAL: Final = 86_400.0
"""Crontab and other calendar schedules are assumed to run daily."""


def database() -> str | None:
    """Return the database of the periodic tasks, or None if the app is not installed."""
    if not apps.is_installed(BEAT):
        return None
    return str(router.db_for_read(apps.get_model(BEAT, "PeriodicTask")))


def read(alias: str) -> dict[str, float]:
    """Return each task's shortest interval in seconds, or 0 if the task is disabled."""
    tasks = apps.get_model(BEAT, "PeriodicTask")._default_manager.using(alias)
    tasks = tasks.filter(Q(task=MAINTENANCE_TASK) | Q(task__startswith=RECLAIM_TASK_PREFIX))
    intervals: dict[str, list[float]] = {}
    for row in Store(alias).with_retries(lambda: list(tasks.select_related("interval"))):
        seconds = intervals.setdefault(row.task, [])
        if row.enabled and row.interval is None:
            seconds.append(_CALENDAR_INTERVAL)
        elif row.enabled:
            seconds.append(row.interval.schedule.run_every.total_seconds())
    return {task: min(filter(None, seconds), default=0.0) for task, seconds in intervals.items()}
