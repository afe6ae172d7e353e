"""A real ``celery beat`` and a real worker: what rows make them do."""

from __future__ import annotations

from typing import Any

import pytest
from django_celery_beat.models import IntervalSchedule, PeriodicTask

from tests.contrib.celery.site import Site
from tests.management.manage import call
from tests.races.waiting import until

pytestmark = [
    pytest.mark.django_db(transaction=True),
    pytest.mark.slow,
]


@pytest.fixture
def site(open_site):
    often = {"RECLAIM_INTERVAL": 0.5}
    with open_site("sqlite", "redis", {"plain": often, "other": often}) as site:
        yield site
    PeriodicTask.objects.all().delete()


@pytest.fixture
def beat(site):
    """A function that starts ``celery beat``, which ends with the test."""

    def start(*arguments: str) -> None:
        options = ("--pidfile=", "--max-interval", "1", *arguments)
        process = site.celery("beat", *options, settings="tests.contrib.beat.settings")
        process.wait_for("beat: Starting")

    return start


ROWS = ("--scheduler", "django_celery_beat.schedulers:DatabaseScheduler")


def reclaim_of(site: Site, queue: str) -> PeriodicTask:
    return PeriodicTask.objects.get(name=f"vtrr_queue.reclaim.{site.plan.name_of(queue)}")


def beaten(site: Site, queue: str, after: Any = None) -> Any:
    """Wait until beat has reclaimed a queue; return when."""

    def look() -> Any:
        found = site.queue(queue).figures.totals().beat_at
        return found if found != after else None

    return until(look, f"beat to reclaim queue {queue}")


def orphan(site: Site, label: str) -> None:
    """Lease a job and be gone; no trigger is left either."""
    site.enqueue("plain", label)
    [leased] = site.queue("plain").lease()
    assert leased.args == [label]
    site.purge_triggers("plain")
    site.expire_leases("plain")


def test_rows_fire_and_a_disabled_one_does_not(site, beat):
    call("vtrr_schedule")
    off = reclaim_of(site, "other")
    off.enabled = False
    off.interval = IntervalSchedule.objects.create(every=900_000, period="microseconds")
    off.save()
    call("vtrr_schedule")
    orphan(site, "orphan")
    site.worker("-P", "solo")
    beat(*ROWS)
    assert site.heard("end", "orphan") == [("orphan",)]
    assert site.starts("orphan") == [(0, 1)], "its lease ran out, and somebody looked"
    seen = None
    for _ in range(3):
        seen = beaten(site, "plain", seen)
    assert site.queue("other").figures.totals().beat_at is None
    off.refresh_from_db()
    assert off.interval.every == 900_000, "beat has written nothing over it"
    off.enabled = True
    off.save()
    beaten(site, "other")


def test_a_running_beat_hears_of_changed_settings(site, beat, settings):
    slow = site.plan.vtrr()
    slow["QUEUES"][site.plan.name_of("plain")]["RECLAIM_INTERVAL"] = 3600
    settings.VTRR = slow
    call("vtrr_schedule")
    site.worker("-P", "solo")
    beat(*ROWS)
    beaten(site, "other")  # before that it may not have looked at the time of the last change
    settings.VTRR = site.plan.vtrr()
    call("vtrr_schedule")
    beaten(site, "plain")


def test_a_beat_that_reads_no_rows(site, beat):
    call("vtrr_schedule")
    PeriodicTask.objects.update(enabled=False)
    orphan(site, "orphan")
    site.worker("-P", "solo")
    beat("--schedule", str(site.folder / "schedule"))
    beaten(site, "plain")
    beaten(site, "other")
    site.heard("end", "orphan")


def test_a_row_that_enqueues(site, beat):
    """Once for each tenant, into a queue that Celery runs; its message goes to any worker."""
    PeriodicTask.objects.create(
        name="an operator's",
        task="vtrr_queue.enqueue",
        interval=IntervalSchedule.objects.create(every=1, period="seconds"),
        queue="celery",
        kwargs=(
            f'{{"queue": "{site.plan.name_of("plain")}", "task": "{site.tasks["plain"].name}", '
            '"partitions": "tests.app.tasks.tenants", "args": ["report"]}'
        ),
    )
    site.worker("-P", "solo")
    site.worker("-P", "solo", "-Q", "celery")
    beat(*ROWS)
    site.heard("end", "report", count=4)  # twice for two tenants
