"""Checks for django-celery-beat."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from typing import Any

from django.apps import apps
from django.core import checks
from django.core.checks import CheckMessage
from django.utils.module_loading import import_string

from vtrr_django.checks.utils import configured_queues
from vtrr_django.execution.connections import schemas


def check_beat_scheduler(**kwargs: Any) -> Iterator[CheckMessage]:
    """W015: django-celery-beat is installed, but beat uses another scheduler."""
    if not apps.is_installed("django_celery_beat"):
        return
    name = import_string("vtrr_django.contrib.beat.inspect.other_scheduler")()
    if name is None:
        return
    yield checks.Warning(
        f"Celery beat uses the scheduler {name!r}, which ignores django-celery-beat's "
        "periodic tasks. Reclaim still runs, but changes made in the admin have no effect.",
        hint=(
            "Set CELERY_BEAT_SCHEDULER to 'django_celery_beat.schedulers:DatabaseScheduler', "
            "or remove django_celery_beat from INSTALLED_APPS."
        ),
        obj="settings.CELERY_BEAT_SCHEDULER",
        id="vtrr.W015",
    )


def check_beat_rows(
    *, databases: Sequence[str] | None = None, **kwargs: Any
) -> Iterator[CheckMessage]:
    """W015: A periodic task is missing from the database."""
    if not databases or not configured_queues() or not apps.is_installed("django_celery_beat"):
        return
    if sys.argv[1:2] in (["migrate"], ["migrate_schemas"]):
        return  # The command runs this check first, and adds the periodic tasks when it ends.
    if schemas.is_tenant_selected(schemas.database()):
        return  # The periodic tasks are only in the public schema.
    missing = import_string("vtrr_django.contrib.beat.inspect.missing_tasks")(databases)
    if not missing:
        return
    yield checks.Warning(
        f"django-celery-beat has no periodic task for {', '.join(missing)}, so beat does not "
        "run this maintenance.",
        hint=(
            'Run "manage.py vtrr_schedule" or "manage.py migrate". To stop a periodic task, '
            "disable it instead of deleting it."
        ),
        obj="settings.VTRR['QUEUES']",
        id="vtrr.W015",
    )
