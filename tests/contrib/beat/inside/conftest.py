"""Tests that need django-celery-beat in ``INSTALLED_APPS``.

``tests/contrib/beat/test_inside.py`` runs them in a separate pytest process.
"""

from __future__ import annotations

from typing import Any

import pytest
from celery import Celery
from django.apps import apps
from django.test import override_settings

INSTALLED = apps.is_installed("django_celery_beat")
collect_ignore_glob = [] if INSTALLED else ["*"]


def queues(**more: dict[str, Any]) -> override_settings:
    """Return what declares queues."""
    return override_settings(VTRR={"QUEUES": more})


def table() -> list[dict[str, Any]]:
    """Return all rows of beat, as they are."""
    from django_celery_beat.models import PeriodicTask

    return list(PeriodicTask.objects.order_by("pk").values())


def last_update() -> Any:
    """Return what a running beat looks at: when something last changed."""
    from django_celery_beat.models import PeriodicTasks

    return PeriodicTasks.last_change()


@pytest.fixture
def app():
    with Celery("beat", broker="memory://") as app:
        yield app


@pytest.fixture
def schedule(db):
    """``vtrr_schedule``, which returns what it printed."""
    from tests.management.manage import call

    return lambda *arguments: call("vtrr_schedule", *arguments)


@pytest.fixture
def _no_periodic_tasks(db):
    """Delete the rows that were created when the test database was migrated."""
    for name in ("PeriodicTask", "IntervalSchedule", "PeriodicTasks"):
        apps.get_model("django_celery_beat", name).objects.all().delete()
