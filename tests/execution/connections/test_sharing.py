"""The connections that executors share, in this process."""

import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from types import SimpleNamespace

import pytest
from django.contrib.auth.models import Group
from django.db import connections
from django.db.backends.signals import connection_created

from tests.contract.jobs import outcome
from tests.races.threads import Background
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.worker.fakes import MemorySource
from vtrr_django.connections import DjangoHooks
from vtrr_django.db import failover
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import LeaseReply
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.signals import job_finished
from vtrr_django.worker import shared_store


@pytest.mark.parametrize("error", [None, StoreUnavailable("down")])
def test_waiting_executors_make_one_call(monkeypatch, error):
    source, counts = MemorySource(), []
    for _ in range(4):
        source.put()
    original = source.exchange

    def exchange(request):
        counts.append(request.count)
        if error:
            raise error
        return original(request)

    monkeypatch.setattr(source, "exchange", exchange)
    monkeypatch.setattr(shared_store, "CONNECTIONS", 1)
    tracker, shared = LeaseTracker(source, "w", DjangoHooks()), shared_store.SharedStore()
    with ThreadPoolExecutor(3) as pool:
        held = shared._free.pop()
        calls = [pool.submit(shared.finish_and_lease, tracker, [], 8) for _ in range(3)]
        until(lambda: len(shared._waiting) == 3, "the executors to wait")
        shared._release(held)
    assert counts == [24]
    assert [call.exception() for call in calls] == [error] * 3
    if not error:
        assert sorted(len(call.result()) for call in calls) == [1, 1, 2]


@contextmanager
def during_a_call(queue, monkeypatch, runtime, kinds=(OutcomeKind.ACK,) * 4):
    """End three jobs while a fourth is being saved. Yield the store, and the sizes of its calls."""
    queue.put_each("task", [("acme", {})] * 4)
    tracker, shared = LeaseTracker(queue.source, "w", DjangoHooks()), shared_store.SharedStore()
    first, *others = tracker.finish_and_lease([], 1, 1, 1, 1)
    shared._fastest_call = 0.001
    for lease, kind in zip([first, *others], kinds, strict=True):
        lease.outcome, lease.runtime = outcome(kind, lease.job), runtime
    sizes, may_reply = [], threading.Event()

    def exchange(request):
        sizes.append(len(request.outcomes))
        assert len(sizes) > 1 or may_reply.wait(WAIT_TIMEOUT)
        return LeaseReply([True] * len(request.outcomes))

    def finish(lease):
        return Background(lambda: shared.finish_and_lease(tracker, [lease], 1))

    monkeypatch.setattr(queue.source, "exchange", exchange)
    calls = [finish(first)]
    until(lambda: sizes, "the first call to begin")
    try:
        for lease in others:
            calls.append(finish(lease))
            until(lambda: sum(sizes) + len(shared._waiting) >= len(calls), "a call or a wait")
        yield shared, sizes
    finally:
        may_reply.set()
    assert [call.result() for call in calls] == [[]] * 4


@pytest.fixture
def _long_waits(monkeypatch):
    monkeypatch.setattr(shared_store, "MAX_WAIT_SECONDS", 2 * WAIT_TIMEOUT)


@pytest.mark.usefixtures("_long_waits")
@pytest.mark.stores("postgres", "mariadb", "redis")
@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_long_jobs_wait_for_a_call_and_share_the_next(make_queue, monkeypatch, cost):
    with during_a_call(make_queue(COST=cost), monkeypatch, runtime=3600) as (shared, sizes):
        until(lambda: len(shared._waiting) == 3, "the executors to wait")
    assert sizes == [1, 3]


@pytest.mark.usefixtures("_long_waits")
@pytest.mark.stores("postgres", "mariadb", "redis")
@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_short_jobs_only_wait_where_calls_cannot_overlap(store, make_queue, monkeypatch, cost):
    with during_a_call(make_queue(COST=cost), monkeypatch, runtime=0.05) as (shared, sizes):
        if (store.name, cost) == ("mariadb", "runtime"):
            until(
                lambda: [one.wait_seconds for one in shared._waiting] == [2 * WAIT_TIMEOUT] * 3,
                "a wait",
            )
        else:
            until(lambda: sum(sizes) == 4, "the other outcomes to be saved")


@pytest.mark.parametrize(("call_seconds", "wait_seconds"), [(0.003, 0.025), (0.02, 0)])
def test_jobs_do_not_wait_for_a_distant_store(monkeypatch, call_seconds, wait_seconds):
    source, clock = MemorySource(), itertools.count(step=call_seconds)
    source.put()
    monkeypatch.setattr(shared_store, "time", SimpleNamespace(monotonic=lambda: next(clock)))
    tracker, shared = LeaseTracker(source, "w", DjangoHooks()), shared_store.SharedStore()
    [lease] = Background(lambda: shared.finish_and_lease(tracker, [], 1)).result()
    lease.runtime = 0.05
    assert shared._wait_seconds(tracker, [lease]) == pytest.approx(wait_seconds)


@pytest.mark.stores("mariadb")
def test_a_call_that_hangs_only_delays_the_others(make_queue, monkeypatch):
    with during_a_call(make_queue(COST="runtime"), monkeypatch, runtime=3600) as (_, sizes):
        until(lambda: sum(sizes) == 4, "the other outcomes to be saved")


@pytest.mark.usefixtures("_long_waits")
@pytest.mark.stores("mariadb")
def test_no_job_waits_for_the_receivers_of_another(make_queue, monkeypatch):
    queue = make_queue(COST="runtime")

    def notify(**arguments):
        """It could call a slow service."""

    job_finished.connect(notify, sender=queue)
    with during_a_call(queue, monkeypatch, runtime=3600) as (_, sizes):
        until(lambda: sum(sizes) == 4, "the other outcomes to be saved")


@pytest.mark.usefixtures("_long_waits")
@pytest.mark.stores("mariadb")
def test_no_job_waits_for_a_retry(make_queue, monkeypatch):
    kinds = [OutcomeKind.RETRY, *[OutcomeKind.ACK] * 3]
    with during_a_call(make_queue(COST="runtime"), monkeypatch, 3600, kinds) as (_, sizes):
        until(lambda: sum(sizes) == 4, "the other outcomes to be saved")


@pytest.mark.usefixtures("_long_waits")
@pytest.mark.stores("mariadb")
def test_a_retry_neither_waits_nor_takes_waiting_jobs_along(make_queue, monkeypatch):
    kinds = [*[OutcomeKind.ACK] * 3, OutcomeKind.RETRY]
    with during_a_call(make_queue(COST="runtime"), monkeypatch, 3600, kinds) as (_, sizes):
        until(lambda: len(sizes) == 2, "the retry to be saved")
    assert sizes == [1, 1, 2]


@pytest.mark.extended
@pytest.mark.stores("sqlite")
def test_jobs_never_see_the_workers_connections_and_all_are_closed(make_queue, settings, request):
    settings.DEBUG = True
    queue, opened, of_jobs, of_receivers = make_queue(), set(), set(), set()

    def on_connect(connection, **_):
        if not threading.current_thread().name.startswith("vtrr-listener"):
            opened.add(connection)

    def on_finish(**_):
        Group.objects.count()
        of_receivers.add(connections["default"])

    @queue.task
    def work(self):
        Group.objects.count()
        of_jobs.add(connections["default"])

    work.queue("a", [{}] * 40)
    connection_created.connect(on_connect)
    job_finished.connect(on_finish)
    request.addfinalizer(lambda: connection_created.disconnect(on_connect))
    request.addfinalizer(lambda: job_finished.disconnect(on_finish))
    assert queue.worker(concurrency=12).run_burst().succeeded == 40
    assert of_receivers
    assert not of_jobs & of_receivers
    assert of_jobs | of_receivers <= opened
    assert not [one for one in opened if one.connection is not None]
    assert not [one for one in of_jobs if one.queries_log]


@pytest.mark.stores("sqlite")
def test_a_kept_connection_is_replaced_after_another_one_sees_a_failover(make_queue):
    queue, used = make_queue(), []

    @queue.task
    def work(self):
        Group.objects.count()
        used.append(connections["default"].connection)
        if len(used) == 2:
            failover.expire(connections["default"].copy())

    work.queue("a", [{}] * 3)
    assert queue.worker().run_burst().succeeded == 3
    assert used[0] is used[1] is not used[2]
