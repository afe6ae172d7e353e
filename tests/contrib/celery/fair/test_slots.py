"""With ``COST="runtime"``, jobs that a worker leases ahead don't spread over its pool."""

import time
from pathlib import Path
from unittest import mock

import pytest
from kombu import Queue

from tests.contrib.celery.fair.project import tasks
from vtrr_django import tenant
from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair import feeds
from vtrr_django.contrib.celery.fair.feeder import Feeder
from vtrr_django.contrib.celery.fair.options import ATTRIBUTE
from vtrr_django.domain.job import OutcomeKind

pytestmark = [pytest.mark.django_db(transaction=True, databases="__all__")]


def test_an_outcome_is_saved_by_the_call_that_refills_its_slot(site, monkeypatch):
    monkeypatch.setattr(feeds, "start_guarded", lambda thread: None)
    fair = getattr(site.app, ATTRIBUTE)
    feed = feeds.Feed(site.queue, Feeder(fair, lambda: None), fair)
    threads = feeds.start_threads([feed], lambda: None)
    tasks.work.delay("first")
    feed.tracker.defer(feed.call(1))
    threads.renewer.tick()
    assert len(site.jobs("leased")) == 1
    feed.call(0)
    assert site.jobs("leased") == []


def test_a_refilled_pool_is_not_topped_up_until_it_runs_low(site, monkeypatch):
    monkeypatch.setattr(feeds, "start_guarded", lambda thread: None)
    monkeypatch.setattr("vtrr_django.contrib.celery.fair.feeder.REFILL_SECONDS", 600)
    monkeypatch.setattr(internals, "pool_size", lambda consumer: 1)
    fair = getattr(site.app, ATTRIBUTE)
    feeder, consumer = Feeder(fair, lambda: None), mock.Mock(initial_prefetch_count=4)
    consumer.task_consumer.queues = [Queue(name) for name in fair.queues()]
    feeder.slots.consumer, feeder.slots.ahead[site.queue.name] = consumer, 9
    for number in range(20):
        tasks.work.delay(f"{number}")

    def leased_after(ended):
        for delivery in list(feeder.slots._all)[:ended]:
            delivery.lease.started_at = time.monotonic()
            delivery._finish(OutcomeKind.ACK)
        feeder.tick()
        return len(feeder.slots._all)

    assert [leased_after(count) for count in (0, 2, 6)] == [10, 8, 10]


@pytest.mark.extended
def test_long_tasks_that_arrive_among_short_ones_leave_half_of_the_pool(open_site, key):
    with open_site("redis", "redis", COST="runtime") as site:
        site.concurrency, flag = 4, site.flag()
        with site.paused(f"{key}-long"):
            with tenant(f"{key}-short"):
                for number in range(400):
                    tasks.work.delay(f"short {number}", ["sleep", 0.01])
            with tenant(f"{key}-long"):
                for number in range(20):
                    tasks.work.delay(f"long {number}", ["wait", flag])
            site.start_worker("threads")
            site.queue.resume()
            site.starts(30)
        try:
            assert sum("long" in label for label in site.labels(250)[:250]) == 2
        finally:
            Path(flag).touch()
