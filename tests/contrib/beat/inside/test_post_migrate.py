"""The rows after ``migrate``; in which database they are."""

import io
import logging
from typing import Any

import pytest
from django.core.management import call_command
from django.core.management.sql import emit_post_migrate_signal
from django.db import DatabaseError, connection
from django.test import override_settings
from django_celery_beat.models import IntervalSchedule, PeriodicTask

from tests.contrib.beat.inside.conftest import queues, table

pytestmark = pytest.mark.usefixtures("_no_periodic_tasks")
RECLAIM = "vtrr_queue.reclaim.uploads"
UPLOADS = {"CELERY_QUEUE": "c-uploads"}


def migrate(**options: Any) -> list[str]:
    """Migrate; return what was said about periodic tasks."""
    out = io.StringIO()
    call_command("migrate", stdout=out, **options)
    return [line.strip() for line in out.getvalue().splitlines() if "vtrr_queue." in line]


def test_migrate_makes_them_and_says_what_changes():
    migrate()
    assert [one["name"] for one in table()] == ["vtrr_queue.upkeep"]
    with queues(uploads=UPLOADS):
        created, removed = migrate()
        assert RECLAIM in created
        assert "vtrr_queue.upkeep" in removed
        assert migrate() == []
    with queues(uploads={**UPLOADS, "RECLAIM_INTERVAL": 3}):
        assert migrate(verbosity=0) == []
    assert [one["expire_seconds"] for one in table()] == [3]


def test_migrate_says_what_it_leaves_alone():
    five = IntervalSchedule.objects.create(every=5, period="seconds")
    PeriodicTask.objects.create(name=RECLAIM, task="else", interval=five)
    with queues(uploads=UPLOADS):
        said = migrate()
    assert [RECLAIM in line for line in said] == [True]
    assert [one["task"] for one in table()] == ["else"]


@override_settings(VTRR={"QUEUES": {"a b": {}}})
def test_wrong_settings_stop_no_migrate(caplog):
    with caplog.at_level(logging.WARNING, logger="vtrr_django.beat"):
        assert migrate() == []
    assert "a b" in caplog.text
    assert "vtrr_schedule" in caplog.text


def test_a_database_that_refuses_stops_no_migrate(caplog, monkeypatch):
    def refuse(*args: Any, **kwargs: Any) -> None:
        raise DatabaseError("no such column")

    monkeypatch.setattr(PeriodicTask, "save", refuse)
    assert migrate() == []
    assert "no such column" in caplog.text


def test_before_its_tables_are_there(monkeypatch):
    """As when only other apps are migrated."""
    monkeypatch.setattr(connection.introspection, "table_names", list)
    with queues(uploads=UPLOADS):
        emit_post_migrate_signal(0, False, "default")
    assert table() == []


class Elsewhere:
    """Beat's tables are in the other database."""

    def db_for_read(self, model: Any, **hints: Any) -> str | None:
        return "postgres" if model._meta.app_label == "django_celery_beat" else None

    db_for_write = db_for_read


@pytest.mark.slow
@pytest.mark.django_db(databases="__all__")
@pytest.mark.service("postgres")
def test_rows_are_where_the_router_says(settings):
    before = table()
    settings.DATABASE_ROUTERS = [Elsewhere()]
    with queues(uploads=UPLOADS):
        assert migrate() == []
        created, *_ = migrate(database="postgres")
        assert RECLAIM in created
        assert migrate(database="postgres") == []
    with queues(uploads={**UPLOADS, "RECLAIM_INTERVAL": 0.5}):
        [updated] = migrate(database="postgres")
        assert RECLAIM in updated
    assert [one["task"] for one in table()] == [RECLAIM]
    assert IntervalSchedule.objects.filter(every=500_000).count() == 1
    settings.DATABASE_ROUTERS = []
    assert table() == before
