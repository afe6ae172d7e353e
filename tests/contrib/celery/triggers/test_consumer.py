"""The state that a Celery pool process keeps for its queues."""

from __future__ import annotations

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import pytest
from django.db import connection
from django.test import override_settings

from tests.contract.jobs import put
from tests.contrib.celery.triggers.consumers import stop_consumers
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.worker.fakes import MemorySource
from vtrr_django import Queue, get_queue
from vtrr_django.contrib.celery import pool
from vtrr_django.contrib.celery.pool import SoftLimit, SoftTimeLimitExceeded
from vtrr_django.contrib.celery.triggers import consumer, reclaim, trigger
from vtrr_django.execution import interruptions

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture(autouse=True)
def _eager(app):
    app.conf.task_always_eager = True


@pytest.mark.extended
@pytest.mark.service("mariadb")
@pytest.mark.django_db(transaction=True, databases=["default", "mariadb"])
def test_a_result_that_the_store_rejects_fails_only_its_job(queue):
    config = {"CELERY_QUEUE": "large", "DATABASE": "mariadb", "MAX_RESULT_BYTES": 2**25}
    with override_settings(VTRR={"QUEUES": {queue.name: config}}):

        @queue.task(store_result=True)
        def task(self, size):
            return "x" * size

        ids = task.queue(partition_key="a", tasks=[{"args": [2**24]}, {"args": [1]}])
        assert [queue.find(job_id).status for job_id in ids] == ["failed", "completed"]


def test_concurrent_threads_share_a_consumer(queue, monkeypatch):
    together = threading.Barrier(8)
    made: list[consumer.Consumer] = []

    class Slow(consumer.Consumer):
        def __init__(self, queue: Queue) -> None:
            super().__init__(queue)
            made.append(self)
            rest.wait(0.2)

    rest = threading.Event()
    monkeypatch.setattr(consumer, "Consumer", Slow)

    def arrive(_: int) -> consumer.Consumer:
        together.wait()
        return consumer.get_consumer(queue)

    with ThreadPoolExecutor(8) as pool:
        found = set(pool.map(arrive, range(8)))
    for one in made:
        one.stop()
    assert len(found) == len(made) == 1


def test_the_maintenance_of_many_queues_uses_one_connection(queue, monkeypatch):
    used = {}

    def reclaim_before(self, deadline, dispatch):
        connection.ensure_connection()
        used[self.name] = connection.connection

    monkeypatch.setattr(type(queue.source), "reclaim_before", reclaim_before)
    queues = {queue.name + name: {"CELERY_QUEUE": name, "RECLAIM_INTERVAL": 0.1} for name in "abc"}
    with override_settings(VTRR={"QUEUES": queues}):
        for name in queues:
            put(get_queue(name).engine, "a")
            consumer.get_consumer(get_queue(name)).start()
        until(lambda: len(used) == len(queues), "each queue's maintenance")
        assert len(set(used.values())) == 1
        stop_consumers()
        for name in queues:
            get_queue(name).purge()


def test_idle_queues_are_maintained_together(queue, monkeypatch):
    reclaim_one = mock.Mock(return_value=0)
    monkeypatch.setattr(type(queue.source), "reclaim_before", reclaim_one)
    queues = {queue.name + name: {"CELERY_QUEUE": name, "RECLAIM_INTERVAL": 600} for name in "abc"}
    with override_settings(VTRR={"QUEUES": queues}):
        consumers = [consumer.get_consumer(get_queue(name)) for name in queues]
        steps = [step for one in consumers for step in one.maintenance.steps(["reclaim"])]
        for one in consumers:
            one.start()
        with consumers[0].maintenance.guard:
            for step in steps:
                step.due = 0.0
        until(lambda: all(step.due for step in steps), "each queue's maintenance")
        stop_consumers()
    assert not reclaim_one.called
    assert len({one.renewer.guard for one in consumers}) == 1
    assert len({one.tracker.monitor.guard for one in consumers}) == 1


@pytest.mark.parametrize(
    ("limit", "options", "status"),
    [
        (1, {"time_limit": 9}, "failed"),
        (1, {}, "completed"),
        (None, {"time_limit": 9}, "completed"),
    ],
)
def test_a_retry_may_not_keep_its_lease_under_a_limit(settings, queue, limit, options, status):
    config = {"CELERY_QUEUE": "limited", "LIMIT": limit, "RETRY": None}
    settings.VTRR = {"QUEUES": {queue.name: config}}

    @queue.task
    def job(self: Any) -> None:
        if not self.request.retries:
            raise self.retry(countdown=600, **options)

    assert queue.find(job.enqueue(partition_key="a")).status == status


def test_no_lease_is_held_when_a_trigger_is_interrupted(queue, monkeypatch):
    """It would be renewed for as long as the process lives."""

    @queue.task
    def job(self: Any) -> None: ...

    def interrupt(self: Any, outcome: Any) -> bool:
        raise SoftTimeLimitExceeded

    monkeypatch.setattr(trigger._Trigger, "_can_go_on", interrupt)
    job.enqueue(partition_key="a")
    assert consumer.get_consumer(queue).tracker.held() == []
    assert queue.stats()["completed"] == 1


def test_no_lease_is_held_when_running_a_job_fails_in_the_worker_itself(queue, monkeypatch):
    @queue.task
    def job(self: Any) -> None: ...

    def interrupt(lease: Any) -> None:
        raise SoftTimeLimitExceeded

    held = consumer.get_consumer(queue)
    monkeypatch.setattr(held.runner, "run", interrupt)
    job.enqueue(partition_key="a")
    assert held.tracker.held() == []
    assert held.tracker.counts()["died"] == 1
    assert queue.stats()["claimed"] == 1, "its lease runs out, then it runs again"


def test_soft_limit_is_the_outer_jobs_again_after_an_eager_one():
    assert threading.current_thread() is threading.main_thread()
    limit, handler = SoftLimit(), signal.getsignal(signal.SIGUSR1)
    limit.install()
    try:
        limit.enter()
        limit.open(mock.Mock(time_limit=None, soft_time_limit=60))
        outer = limit.enter()
        signal.raise_signal(signal.SIGUSR1)
        limit.leave(outer)
        with pytest.raises(SoftTimeLimitExceeded):
            signal.raise_signal(signal.SIGUSR1)
    finally:
        limit.close()
        signal.signal(signal.SIGUSR1, handler)


@pytest.mark.parametrize(
    ("lease", "hard", "due"), [(0.01, 70, 60), (3, 70, 63), (20, 70, 65), (20, None, 80)]
)
def test_a_slow_lease_postpones_the_soft_limit_but_leaves_time_to_clean_up(lease, hard, due):
    limit, handler, clock = SoftLimit(), signal.getsignal(signal.SIGUSR1), mock.Mock()

    def is_raised_at(seconds):
        try:
            clock.monotonic.return_value = seconds
            signal.raise_signal(signal.SIGUSR1)
        except SoftTimeLimitExceeded:
            return True
        return False

    limit.install()
    try:
        with (
            mock.patch.object(pool, "time", clock),
            mock.patch.object(interruptions, "time", clock),
        ):
            clock.monotonic.return_value = 0
            limit.enter()
            clock.monotonic.return_value = lease
            limit.open(mock.Mock(time_limit=hard, soft_time_limit=60), is_celerys=True)
            assert next(filter(is_raised_at, range(60, 100))) == due
    finally:
        limit.close()
        signal.signal(signal.SIGUSR1, handler)


@pytest.mark.filterwarnings("ignore:.*use of fork:DeprecationWarning")
def test_reclaim_runs_in_a_process_that_was_forked_during_a_reclaim():
    queue = mock.Mock(source=MemorySource())
    queue.source.reclaim_and_dispatch, queue.source.measure = int, mock.Mock(side_effect=OSError)
    reclaim.run(queue)
    with reclaim._steps[queue]["measure"].outage._lock:
        # With multiprocessing, kombu would shut down the pooled sockets that later tests use.
        if not (child := os.fork()):
            try:
                signal.signal(signal.SIGALRM, signal.SIG_DFL)
                signal.alarm(int(WAIT_TIMEOUT))
                reclaim.run(queue)
                os._exit(0)
            finally:
                os._exit(1)
    assert os.waitpid(child, 0)[1] == 0
