"""``vtrr.W015``: rows that are missing, and a beat that reads none."""

from __future__ import annotations

import pytest
from django.core.checks import CheckMessage, run_checks
from django.db import connection
from django_celery_beat.models import IntervalSchedule, PeriodicTask
from django_celery_beat.schedulers import DatabaseScheduler

from tests.contrib.beat.inside.conftest import queues
from vtrr_django.checks.beat import check_beat_rows

pytestmark = pytest.mark.usefixtures("_no_periodic_tasks")
UPLOADS = {"CELERY_QUEUE": "c-uploads"}


def rows(*databases: str) -> list[CheckMessage]:
    return [
        one
        for one in run_checks(databases=list(databases), tags=["database"])
        if one.id == "vtrr.W015"
    ]


def test_missing_rows(schedule):
    with queues(uploads=UPLOADS, mails={}, other={"CELERY_QUEUE": "c"}):
        (message,) = rows("default")
        assert "vtrr_queue.reclaim.uploads" in message.msg
        assert "vtrr_queue.reclaim.other" in message.msg
        assert "vtrr_schedule" in str(message.hint)
        schedule()
        assert rows("default") == []
        PeriodicTask.objects.filter(name="vtrr_queue.upkeep").delete()
        assert "vtrr_queue.upkeep" in rows("default")[0].msg


def test_rows_that_are_disabled_or_anothers_are_not_missing():
    PeriodicTask.objects.create(
        name="mine",
        task="vtrr_queue.reclaim.uploads",
        enabled=False,
        interval=IntervalSchedule.objects.create(every=1, period="days"),
    )
    with queues(uploads=UPLOADS):
        assert rows("default") == []


def test_it_asks_only_the_database_of_the_rows(app, monkeypatch):
    with queues(uploads=UPLOADS):
        assert run_checks(tags=["vtrr"]) == []
        assert [*check_beat_rows(databases=None), *check_beat_rows(databases=["elsewhere"])] == []
        assert len(rows("default")) == 1
        monkeypatch.setattr(connection.introspection, "table_names", list)
        assert rows("default") == [], "migrate will say so"


# -- the scheduler ------------------------------------------------------------------------


class Own(DatabaseScheduler):  # type: ignore[misc]
    """A project's own."""


@pytest.mark.parametrize(
    ("scheduler", "wrong"),
    [
        (None, False),  # "celery beat --scheduler" may say it
        ("django", False),
        ("django_celery_beat.schedulers:DatabaseScheduler", False),
        ("django_celery_beat.schedulers.DatabaseScheduler", False),
        (f"{__name__}:Own", False),
        (Own, False),
        ("celery.beat:PersistentScheduler", True),
        ("celery.beat.Scheduler", True),
        ("redbeat.RedBeatScheduler", True),
        ("celery.beat:Nothing", True),
    ],
)
@pytest.mark.parametrize("by_settings", [False, True])
def test_scheduler(app, scheduler, wrong, by_settings, settings):
    if scheduler is not None and by_settings:
        settings.CELERY_BEAT_SCHEDULER = scheduler
        app.config_from_object("django.conf:settings", namespace="CELERY")
    elif scheduler is not None:
        app.conf.beat_scheduler = scheduler
    found = run_checks(tags=["vtrr"])
    assert [one.id for one in found] == (["vtrr.W015"] if wrong else [])
    for message in found:
        assert scheduler in message.msg
        assert "DatabaseScheduler" in str(message.hint)
