"""``LIMIT`` caps a queue's leased jobs."""

from collections import Counter

import pytest

from tests.contract.jobs import LEASE_SECONDS, end, exchange, outcome, put, take, take_prefetches
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest


@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_tenants_divide_it_by_their_shares(store, cost):
    engine = store.engine(limit=3, cost=cost)
    engine.set_partition("a", share=2.0)
    put(engine, *"a" * 30)
    running, starts = take(engine, 10), Counter()
    assert len(running) == 3
    for key in "bc" * 12:
        put(engine, key)
    assert take(engine) == []
    for _ in range(24):
        done = [outcome(OutcomeKind.ACK, running.pop(0), runtime=1.0)]
        [job] = engine.exchange(LeaseRequest(done, 5, "w", LEASE_SECONDS)).jobs
        running.append(job)
        starts[job.partition_key] += 1
    assert starts == pytest.approx({"a": 12, "b": 6, "c": 6}, abs=2)


def test_a_dead_worker_does_not_leak_it(store):
    engine = store.engine(limit=3)
    put(engine, *"ab" * 5)
    take(engine, 1, "alive")
    assert len(take(engine, 9, "dead")) == 2
    store.lapse(engine.name, "dead")
    assert len(take(engine, 9)) == 2


def test_jobs_that_were_leased_before_it_was_set_count(store):
    put(before := store.engine(), *"ab" * 5)
    running, engine = take(before, 4), store.engine_named(before.name, limit=2)
    assert [end(before, job) and len(take(engine, 9)) for job in running] == [0, 0, 1, 1]


def test_a_reserve_is_a_part_of_it(store):
    engine = store.engine(limit=3, reserve=1)
    put(engine, *"a" * 5)
    assert len(take_prefetches(engine, *[1] * 8, capacity=8)) == 2
    put(engine, *"bc")
    assert [job.partition_key for job in take_prefetches(engine, 1, 1, capacity=8)] == ["b"]


def test_the_end_of_a_throttle_does_not_keep_waking_workers_while_it_is_reached(store):
    engine = store.engine(limit=1)
    put(engine, *"ab")
    [job] = take(engine)
    engine.throttle("b", 5)
    store.advance(engine.name, 6)
    assert exchange(engine).wait is None
    end(engine, job)
    assert len(take(engine)) == 1
