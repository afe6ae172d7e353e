"""Workers keep ``RESERVE`` of the slots that they really have."""

import threading
from contextlib import ExitStack
from dataclasses import dataclass
from datetime import timedelta

import pytest
from django.utils import timezone

from tests.contract.jobs import outcome
from tests.worker.fakes import running, wait_until
from vtrr_django import StoreUnavailable
from vtrr_django.connections import DjangoHooks
from vtrr_django.db.store import Store
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.models import WorkerSighting
from vtrr_django.queues.stats.capacity import read_slots, save_slots

pytestmark = pytest.mark.stores("sqlite", "postgres", "redis")


@dataclass
class Flood:
    pass


def test_an_idle_worker_that_has_run_short_jobs_prefetches_no_new_ones(make_queue, monkeypatch):
    queue, done = make_queue(COST="runtime"), threading.Event()
    task = queue.task(lambda self, wait: wait and done.wait(30), name="t")
    sizes, send = [], queue.engine.exchange
    monkeypatch.setattr(queue.engine, "exchange", lambda one: sizes.append(one.count) or send(one))
    task.queue("short", [{"args": [False]}] * 50)
    with running([queue], hooks=DjangoHooks(), poll_interval=0.02) as run, ExitStack() as stack:
        stack.callback(done.set)
        wait_until(lambda: run.internals.fetcher.queues[0].empty_polls > 1)
        task.queue("long", [{"args": [True]}] * 9)
        wait_until(lambda: run.internals._executors[0].running)
        assert sizes[-1] == 1 < max(sizes)


@pytest.mark.extended
def test_workers_that_exceed_max_concurrency_keep_one_slot_between_them(make_queue):
    queue, started, done = make_queue(MAX_CONCURRENCY=3, RESERVE=1), [], threading.Event()

    @queue.handler
    def handle(message: Flood):
        started.append(message)
        done.wait(30)

    options = {"concurrency": 2, "hooks": DjangoHooks(), "poll_interval": 0.02}
    with ExitStack() as stack:
        for _ in range(3):
            stack.enter_context(running([queue], **options))
        stack.callback(done.set)
        wait_until(lambda: queue.source.reserve._total == 6)
        queue.pause()
        for key in "abc" * 4:
            queue.publish(Flood(), partition_key=key)
        queue.resume()
        wait_until(lambda: len(started) >= 5)
        newcomer = queue.publish(Flood(), partition_key="new")
        wait_until(lambda: queue.find(newcomer).status == "running")
    reports = WorkerSighting.objects.using(queue.config.database).filter(queue=queue.name)
    assert [one.slots for one in reports] == [0] * 3


@pytest.mark.parametrize(("reported", "leased"), [(True, 0), (False, 1)])
def test_more_busy_slots_than_are_known_make_a_worker_check_for_new_ones(
    make_queue, reported, leased
):
    """Another worker's leases only leave a reserve if it is alive, and has reported its slots."""
    queue = make_queue(MAX_CONCURRENCY=4, RESERVE=1)
    for key in "abc" * 4:
        queue.publish(Flood(), partition_key=key)
    tracker = LeaseTracker(queue.source, "old", NoHooks())
    tracker.slots = 4
    tracker.report_slots()
    assert len(tracker.finish_and_lease([], 1, 1, 1, 1)) == 3
    if reported:
        save_slots(Store(queue.config.database), {(queue.name, "new"): 4})
    assert len(queue.lease(4, "new")) == 4
    assert len(tracker.finish_and_lease([], 1)) == leased


def test_outcomes_are_confirmed_although_the_lease_after_that_check_fails(make_queue, monkeypatch):
    queue = make_queue(MAX_CONCURRENCY=4, RESERVE=1)
    for key in "abc" * 4:
        queue.publish(Flood(), partition_key=key)
    first, *_ = queue.lease(7, "unknown")
    send = queue.engine.exchange

    def fail_without_outcomes(request):
        if not request.outcomes:
            raise StoreUnavailable("The store is down.")
        return send(request)

    monkeypatch.setattr(queue.engine, "exchange", fail_without_outcomes)
    request = LeaseRequest([outcome(OutcomeKind.ACK, first)], 1, "w", 60, capacity=4)
    assert queue.source.exchange(request) == LeaseReply([True], [], is_partial=True)


def test_the_sum_has_live_workers_slots_and_the_leases_of_those_that_report_none(make_queue):
    queue = make_queue()
    store = Store(queue.config.database)
    for worker, slots in {"live": 4, "dead": 8, "old release": 16}.items():
        save_slots(store, {(queue.name, worker): slots})
    rows = WorkerSighting.objects.using(store.alias).filter(queue=queue.name)
    rows.filter(worker_id="dead").update(seen_at=timezone.now() - timedelta(seconds=16))
    rows.filter(worker_id="old release").update(slots=None, holding=2)
    assert read_slots(store, [queue.name]) == {queue.name: 4 + 2}
