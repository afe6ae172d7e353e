"""The state that a Celery pool process keeps for its queues."""

from __future__ import annotations

import multiprocessing
import signal
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import pytest
from celery import Celery
from django.test import override_settings

from tests.races.waiting import PATIENCE
from vtrr_django import Queue, get_queue
from vtrr_django.contrib.celery import consumer, reclaim, trigger
from vtrr_django.contrib.celery.pool import SoftLimit, SoftTimeLimitExceeded

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def queue(django_db_setup, django_db_blocker):
    name = f"s{uuid.uuid4().hex[:8]}"
    with (
        django_db_blocker.unblock(),
        override_settings(VTRR={"QUEUES": {name: {"CELERY_QUEUE": f"c-{name}"}}}),
    ):
        app = Celery("stations", broker="memory://", set_as_current=True)
        app.conf.task_always_eager = True
        yield get_queue(name)
        consumer.end_all()
        app.close()


def test_threads_that_come_at_once_share_a_station(queue, monkeypatch):
    together = threading.Barrier(8)
    made: list[consumer.Station] = []

    class Slow(consumer.Station):
        def __init__(self, queue: Queue) -> None:
            super().__init__(queue)
            made.append(self)
            rest.wait(0.2)

    rest = threading.Event()
    monkeypatch.setattr(consumer, "Station", Slow)

    def arrive(_: int) -> consumer.Station:
        together.wait()
        return consumer.station_of(queue)

    with ThreadPoolExecutor(8) as pool:
        found = set(pool.map(arrive, range(8)))
    for one in made:
        one.end()
    assert len(found) == len(made) == 1


def test_no_lease_is_held_when_a_trigger_is_interrupted(queue, monkeypatch):
    """It would be renewed for as long as the process lives."""

    @queue.task
    def job(self: Any) -> None: ...

    def interrupt(self: Any, outcome: Any) -> bool:
        raise SoftTimeLimitExceeded

    monkeypatch.setattr(trigger._Trigger, "_goes_on", interrupt)
    job.enqueue(partition_key="a")
    assert consumer.station_of(queue).lane.held() == []
    assert queue.stats()["completed"] == 1


def test_no_lease_is_held_when_running_a_job_fails_in_the_worker_itself(queue, monkeypatch):
    @queue.task
    def job(self: Any) -> None: ...

    def interrupt(lease: Any) -> None:
        raise SoftTimeLimitExceeded

    held = consumer.station_of(queue)
    monkeypatch.setattr(held.runner, "run", interrupt)
    job.enqueue(partition_key="a")
    assert held.lane.held() == []
    assert held.lane.tally.died == 1
    assert queue.stats()["claimed"] == 1, "its lease runs out, then it runs again"


def test_soft_limit_is_the_outer_jobs_again_after_an_eager_one():
    assert threading.current_thread() is threading.main_thread()
    limit, handler = SoftLimit(), signal.getsignal(signal.SIGUSR1)
    limit.install()
    try:
        limit.enter()
        limit.open()
        outer = limit.enter()
        signal.raise_signal(signal.SIGUSR1)
        limit.leave(outer)
        with pytest.raises(SoftTimeLimitExceeded):
            signal.raise_signal(signal.SIGUSR1)
    finally:
        signal.signal(signal.SIGUSR1, handler)


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_reclaim_runs_in_a_process_that_was_forked_during_a_reclaim(monkeypatch):
    queue = mock.Mock(**{"reclaim_and_dispatch.return_value": 0, "measure.side_effect": OSError})
    child = multiprocessing.get_context("fork").Process(target=reclaim.run, args=[queue])

    class ForkOnWrite(dict):
        def __setitem__(self, name, due):
            super().__setitem__(name, due)
            with reclaim._outages[name]._lock:
                child.start()

    monkeypatch.setattr(reclaim, "_pruned", ForkOnWrite())
    reclaim.run(queue)
    child.join(PATIENCE)
    child.kill()
    assert child.exitcode == 0
