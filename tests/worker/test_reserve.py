"""Workers keep ``RESERVE`` of the slots that they really have."""

import threading
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

from tests.worker.fakes import running, wait_until
from vtrr_django.connections import DjangoHooks
from vtrr_django.execution import maintenance
from vtrr_django.models import WorkerSighting

pytestmark = pytest.mark.stores("sqlite", "postgres", "redis")


@dataclass
class Flood:
    pass


def test_an_idle_worker_that_has_run_short_jobs_prefetches_no_new_ones(make_queue, monkeypatch):
    queue, done = make_queue(COST="runtime"), threading.Event()
    task = queue.task(lambda self, wait: wait and done.wait(30), name="t")
    sizes, lease = [], queue.engine.finish_and_lease
    monkeypatch.setattr(
        queue.engine,
        "finish_and_lease",
        lambda outcomes, n, **more: sizes.append(n) or lease(outcomes, n, **more),
    )
    task.queue("short", [{"args": [False]}] * 50)
    with running([queue], hooks=DjangoHooks(), poll_interval=0.02) as run, ExitStack() as stack:
        stack.callback(done.set)
        wait_until(lambda: run.internals.fetcher._queues[0].empty_polls > 1)
        task.queue("long", [{"args": [True]}] * 9)
        wait_until(lambda: run.internals._executors[0].running)
        assert sizes[-1] == 1 < max(sizes)


def test_workers_that_exceed_max_concurrency_keep_one_slot_between_them(make_queue, monkeypatch):
    monkeypatch.setattr(maintenance, "REPORT_SECONDS", 0.05)
    queue, started, done = make_queue(MAX_CONCURRENCY=3, RESERVE=1), [], threading.Event()

    @queue.handler
    def handle(message: Flood):
        started.append(message)
        done.wait(30)

    options = {"concurrency": 2, "hooks": DjangoHooks(), "poll_interval": 0.02}
    with ExitStack() as stack:
        workers = [stack.enter_context(running([queue], **options)) for _ in range(3)]
        stack.callback(done.set)
        wait_until(lambda: all(one.internals.trackers[0]._capacity == 6 for one in workers))
        queue.pause()
        for key in "abc" * 4:
            queue.publish(Flood(), partition_key=key)
        queue.resume()
        wait_until(lambda: len(started) >= 5)
        newcomer = queue.publish(Flood(), partition_key="new")
        wait_until(lambda: queue.find(newcomer).status == "running")
    reports = WorkerSighting.objects.using(queue.config.database).filter(queue=queue.name)
    assert [one.slots for one in reports] == [0] * 3
