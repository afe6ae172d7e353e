"""What a health check makes of beat's rows."""

from __future__ import annotations

from typing import Any

import pytest
from django_celery_beat.models import CrontabSchedule, IntervalSchedule, PeriodicTask

from tests.contrib.beat.inside.conftest import queues
from tests.health.conftest import age, findings
from vtrr_django import Queue, StoreUnavailable, get_queue
from vtrr_django.health import Finding, beat_schedule, check_health

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def queue():
    with queues(uploads={"CELERY_QUEUE": "c", "RECLAIM_INTERVAL": 10}):
        yield get_queue("uploads")


def beat(queue: Queue) -> Finding:
    return findings(queue)["beat"]


def entry() -> Any:

    return PeriodicTask.objects.get(task="vtrr_queue.reclaim.uploads")


def test_a_row_that_never_ran(queue, schedule):
    assert beat(queue).status == "ok"
    schedule()
    assert beat(queue).status == "warning"
    row = entry()
    row.enabled = False
    row.save()
    assert beat(queue).status == "ok"


def test_a_row_that_runs_no_more(queue, schedule):

    queue.measure(beat=True)
    assert beat(queue).status == "ok"
    age(queue, 200)
    assert beat(queue).status == "warning"
    schedule()
    assert beat(queue).status == "warning"
    row = entry()
    row.enabled = False
    row.save()
    assert beat(queue).status == "ok"
    row.enabled = True
    # By an operator: seldom, and at night.
    row.interval = IntervalSchedule.objects.create(every=2, period="minutes")
    row.save()
    assert beat(queue).status == "ok"
    row.interval, row.crontab = None, CrontabSchedule.objects.create(hour="3")
    row.save()
    assert beat(queue).status == "ok"
    age(queue, 4 * 86_400)
    assert beat(queue).status == "warning"


# -- queues that Celery does not run ---------------------------------------------------------


@pytest.fixture
def own():
    with queues(mails={"RECLAIM_INTERVAL": 10}):
        yield get_queue("mails")


def test_upkeep_that_runs_no_more(own, schedule):

    PeriodicTask.objects.all().delete()  # what "migrate" made
    own.measure(beat=True)
    assert "beat" not in findings(own), "nobody expects it"
    schedule()
    assert beat(own).status == "ok"
    assert beat(own).facts["interval_seconds"] == 60.0
    age(own, 200)
    found = beat(own)
    assert found.status == "warning"
    age(own, 2 * 86_400)
    assert beat(own).status == "warning", "for as long as it is enabled"
    PeriodicTask.objects.filter(task="vtrr_queue.upkeep").update(enabled=False)
    assert "beat" not in findings(own)


def test_upkeep_that_never_ran(own, schedule):
    schedule()
    assert beat(own).status == "warning"


# -- the rows cannot be read -----------------------------------------------------------------


@pytest.mark.parametrize("name", ["uploads", "mails"])
def test_rows_that_cannot_be_read(name, monkeypatch):
    """What beat is to do is unknown then, and not that it is to do nothing."""

    def fail(alias: str) -> None:
        raise StoreUnavailable(f"database {alias!r} did not answer")

    monkeypatch.setattr(beat_schedule, "read", fail)
    with queues(uploads={"CELERY_QUEUE": "c"}, mails={}):
        queue = get_queue(name)
        found = beat(queue)
        assert found.status == "warning"
        assert "database 'default' did not answer" in found.sentence


def test_rows_are_read_once_for_all_queues(monkeypatch, schedule):
    asked: list[str] = []
    read = beat_schedule.read
    monkeypatch.setattr(beat_schedule, "read", lambda alias: asked.append(alias) or read(alias))
    with queues(uploads={"CELERY_QUEUE": "c"}, more={"CELERY_QUEUE": "d"}, mails={}):
        schedule()
        assert check_health().status == "warning"
    assert asked == ["default"]
