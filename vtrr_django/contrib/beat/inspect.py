"""Read beat's schedule and configuration for the system checks."""

from __future__ import annotations

from collections.abc import Collection
from typing import Any

import celery
from celery.app.defaults import DEFAULTS
from celery.utils.imports import load_extension_class_names, symbol_by_name
from django.conf import settings
from django_celery_beat.models import PeriodicTask
from django_celery_beat.schedulers import DatabaseScheduler

from vtrr_django.contrib.beat.plan import required_tasks
from vtrr_django.contrib.beat.sync import database, has_table


def missing_tasks(aliases: Collection[str]) -> list[str]:
    """Return the maintenance tasks that have no ``PeriodicTask``.

    Return none if its database is not in ``aliases`` or has not been migrated.
    """
    alias = database()
    if alias not in aliases or not has_table(alias):
        return []
    tasks = [spec.task for spec in required_tasks()]
    rows = PeriodicTask.objects.using(alias).filter(task__in=tasks)
    known = set(rows.values_list("task", flat=True))
    return [task for task in tasks if task not in known]


def other_scheduler() -> str | None:
    """Return the configured scheduler's name if it ignores the database schedule."""
    conf: Any = celery.current_app.conf
    name = conf.beat_scheduler
    named = (
        name != DEFAULTS["beat_scheduler"]
        or conf.value_set_for("beat_scheduler")
        or hasattr(settings, "CELERY_BEAT_SCHEDULER")  # Celery 5.4 does not see the namespace
    )
    return None if not named or is_database_scheduler(_import_scheduler(name)) else str(name)


def is_database_scheduler(scheduler: Any) -> bool:
    """Return whether a scheduler class is django-celery-beat's."""
    return isinstance(scheduler, type) and issubclass(scheduler, DatabaseScheduler)


def _import_scheduler(name: Any) -> Any:
    """Import a scheduler as beat does. Return None if that fails, which beat will report."""
    try:
        aliases = dict(load_extension_class_names("celery.beat_schedulers"))
        return symbol_by_name(name, aliases=aliases)
    except (AttributeError, ImportError, ValueError):
        return None
