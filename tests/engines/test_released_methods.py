"""Custom engines that only know the released methods still get everything in a lease request."""

import time
from dataclasses import replace
from importlib import import_module
from unittest import mock

import pytest

from tests.contract.jobs import exchange, put
from tests.worker.fakes import MemorySource, burst
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.base import Engine
from vtrr_django.execution.source import JobSource

pytestmark = pytest.mark.stores("sqlite", "redis")

RELEASED = {
    "lease",
    "finish",
    "finish_and_lease",
    "reclaim",
    "throttle",
    *Engine.__abstractmethods__,
}


def wrapper_of(inner):
    """Return an engine that passes its released methods to a built-in engine."""
    methods = {name: staticmethod(getattr(inner, name)) for name in RELEASED}
    return type("Wrapper", (Engine,), methods)(inner.name, inner.config)


def overriding(name, engine, calls=None):
    """Turn a built-in engine into a subclass that overrides one method and calls ``super()``."""
    base = type(engine)

    def method(self, *args, **kwargs):
        if calls is not None:
            calls.append(name)
        return getattr(base, name)(self, *args, **kwargs)

    engine.__class__ = type("Subclass", (base,), {name: method})
    return engine


@pytest.mark.parametrize("kind", ["wrapper", "finish_and_lease", "reclaim"])
def test_a_request_and_its_reply_pass_through_released_methods(store, kind):
    inner = store.engine(reserve=1)
    engine = wrapper_of(inner) if kind == "wrapper" else overriding(kind, inner)
    put(engine, *"aaaaaa")
    prefetched = exchange(engine, 2, prefetches=(2,), capacity=3, token_prefix="ours").jobs
    assert inner.leases_with_prefix("ours").keys() == {job.token for job in prefetched}
    assert len(exchange(engine, 2, capacity=3).jobs) == 1  # The prefetch holds only one slot.
    assert exchange(engine, capacity=3) == LeaseReply(busy_slots=2)

    engine.throttle(None, 7200)
    assert exchange(engine).wait.whole_queue
    engine.resume()
    store.advance(engine.name, 3600)
    passed = time.monotonic() - 1
    exchange(engine, reclaim_deadline=passed)
    assert engine.reclaim_before(passed) == []
    assert len(engine.reclaim_before(passed + 3600)) == 3


@pytest.mark.parametrize(("name", "count"), [("lease", 1), ("finish_and_lease", 2), ("reclaim", 1)])
def test_a_queue_calls_the_method_that_a_subclass_overrides(make_queue, name, count):
    queue, calls = make_queue(), []
    put(overriding(name, queue.engine, calls), "a")
    [job] = queue.lease()
    assert queue.ack(job)
    queue.reclaim()
    assert calls == [name] * count


@pytest.mark.parametrize("package", ["vtrr_django.domain", "vtrr_django.domain.leasing"])
def test_an_engine_can_import_what_the_released_contract_names(package):
    tokens, waits = import_module(f"{package}.tokens"), import_module(f"{package}.waits")
    contact = import_module("vtrr_django.domain.leasing.contact")
    demand = import_module("vtrr_django.domain.leasing.demand")
    seen = []

    def lease(n, **options):
        slots = demand.DEMAND.get()
        seen.extend([tokens.PREFIX.get(), tokens.new_token()[:4], contact.RECLAIM_DEADLINE.get()])
        seen.extend([slots.slots(n), slots.unreserved(QueueConfig(reserve=1))])
        return waits.with_wait([], waits.Wait(2.0))

    methods = dict.fromkeys(Engine.__abstractmethods__) | {"lease": staticmethod(lease)}
    engine = type("Custom", (Engine,), methods)("custom", QueueConfig())
    fields = {"token_prefix": "ours", "reclaim_deadline": 5.0, "prefetches": (2, 1), "capacity": 4}
    assert exchange(engine, 3, lease_only=True, **fields) == LeaseReply(wait=Wait(2.0))
    assert seen == ["ours", "ours", 5.0, [0, 1, 0], 3]
    assert (tokens.PREFIX.get(), len(tokens.new_prefix())) == ("", 12)
    assert waits.wait_of(waits.with_wait([], Wait(1.0))) == Wait(1.0)


@pytest.mark.parametrize(("name", "is_used"), [("lease", False), ("finish_and_lease", True)])
def test_a_worker_calls_a_patched_finish_and_lease_but_not_lease(make_queue, name, is_used):
    queue = make_queue()
    queue.task(lambda self: None, name="t").enqueue(partition_key="a")
    with mock.patch.object(queue.engine, name, wraps=getattr(queue.engine, name)) as method:
        assert queue.worker(burst=True).run().succeeded == 1
    assert method.called == is_used


def test_a_worker_polls_a_custom_engine_through_finish_and_lease(store):
    engine = wrapper_of(store.engine())
    with mock.patch.object(engine, "finish_and_lease", return_value=([], [])) as method:
        exchange(engine)
    assert method.call_count == 1


def test_a_worker_runs_a_source_that_only_has_finish_and_lease():
    class Released(MemorySource):
        exchange = JobSource.exchange

        def finish_and_lease(self, outcomes, n, *, worker_id):
            reply = super().exchange(LeaseRequest(outcomes, n, worker_id))
            return reply.accepted, reply.jobs

    source = Released()
    source.task(lambda context: None)
    source.put_many(3)
    assert burst(source).succeeded == source.completed == 3


def test_an_overridden_exchange_can_call_finish(store):
    engine = store.engine()

    class Split(type(engine)):
        def exchange(self, request):
            accepted = self.finish(request.outcomes)
            return replace(super().exchange(replace(request, outcomes=())), accepted=accepted)

    engine.__class__ = Split
    ids = put(engine, "a")
    assert [job.id for job in exchange(engine).jobs] == ids
