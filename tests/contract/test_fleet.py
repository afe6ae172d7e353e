"""Many tenants with running jobs: which gets the next slot, and what it costs to find it."""

from __future__ import annotations

import heapq
import random
from collections import Counter
from statistics import mean, median

import pytest

from tests.contract.jobs import (
    LEASE_SECONDS,
    ack_all,
    end,
    ids_of,
    outcome,
    put,
    take,
    take_prefetches,
)
from tests.contract.oracle import FairQueue
from tests.contract.rows_read import work_of
from tests.engine_calls import prune_engine
from vtrr_django.domain.job import Expiry, OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest


def tenants(count):
    return [f"t{number}" for number in range(count)]


def keys(leased):
    return [job.partition_key for job in leased]


def replace_job(engine, job, runtime=8.0, capacity=0):
    """Complete a job and refill its slot, as a worker does."""
    done = [outcome(OutcomeKind.ACK, job, runtime=runtime)]
    [new] = engine.exchange(LeaseRequest(done, 1, "w", LEASE_SECONDS, (1,), capacity)).jobs
    return new


@pytest.mark.extended
@pytest.mark.parametrize(("cost", "reserve"), [("runtime", 0), ("runtime", 3), ("weight", 3)])
@pytest.mark.parametrize("slots", [18, 60])
def test_leases_agree_with_the_oracle(store, cost, reserve, slots):
    dice, settings = random.Random(slots), {"max_concurrency": slots, "reserve": reserve}
    engine = store.engine(cost=cost, **settings)
    oracle = FairQueue(measured=cost == "runtime", **settings)
    for key in tenants(24):
        engine.set_partition(key, share=(share := dice.choice([1.0, 1.0, 0.5, 8.0])))
        oracle.set_share(key, share)
        for job_id in put(engine, *[key] * dice.choice([2, 30])):
            oracle.enqueue(job_id, key)
    running = []
    for _ in range(90):
        sizes = dice.choice([(1,), (1,), (1,), (1, 1, 1), (1,) * 7, (4,), (3, 1, 2)])
        leased = take_prefetches(engine, *sizes, capacity=slots)
        assert ids_of(leased) == oracle.lease_prefetches(sizes, slots)
        running += leased
        while len(running) >= slots - dice.randrange(5):
            job = running.pop(dice.randrange(len(running)))
            if runtime := dice.choice([0.01, 0.01, 1.0, 7.0, 90.0, None]):
                end(engine, job, runtime=runtime)
                oracle.finish(job.id, runtime)
            else:
                engine.expire([Expiry(job_id=job.id, token=job.token)])
                oracle.reclaim([job.id], stopping=[job.id])


def costs(store, running, count, *, jobs=30, **config):
    """Return the rows or commands of each of some jobs, while others of ``count`` tenants run."""
    engine = store.engine(cost="runtime", **config)
    put(engine, *tenants(count) * ((running + 2 * jobs + 40) // count + 2))
    leased = [job for _ in range(running // 50) for job in take(engine, 50)]
    random.Random(1).shuffle(leased)
    found = []
    for _ in range(20 + jobs):  # A new process first checks all tenants.
        with work_of(store, engine) as work:
            leased.append(replace_job(engine, leased.pop(0), capacity=running + 1))
        found.append(sum(work))
    return found[20:]


@pytest.mark.extended
@pytest.mark.disrupts_store
class TestCost:
    def test_it_does_not_grow_with_the_running_tenants(self, store):
        assert mean(costs(store, 5000, 1000)) <= 2 * mean(costs(store, 100, 20))

    def test_it_does_not_grow_with_the_running_jobs_of_one_tenant(self, store):
        assert median(costs(store, 1000, 1)) <= median(costs(store, 100, 20))


@pytest.mark.extended
def test_tenants_with_too_many_slots_to_recount_still_get_their_shares(store):
    engine = store.engine(cost="runtime")
    engine.set_partition("a", share=2.0)
    put(engine, *"a" * 600)
    running = take(engine, 300)
    put(engine, *"b" * 300)
    for _ in range(30):
        ack_all(engine, running[:10])
        running = running[10:] + take(engine, 10)
    assert Counter(keys(running))["a"] == pytest.approx(200, abs=2)


@pytest.mark.extended
def test_a_large_share_counts_although_long_jobs_are_first_in_line(store):
    engine = store.engine(cost="runtime")
    put(engine, *["long 1", "long 2", "long 3", "long 4"] * 9)
    take(engine, 4)
    engine.set_partition("large", share=20.0)
    put(engine, *["large"] * 150, *tenants(20) * 9)
    dice, starts = random.Random(1), Counter()
    running = sorted((dice.random(), job) for job in take(engine, 10))
    for _ in range(160):
        now, job = heapq.heappop(running)
        new = replace_job(engine, job, runtime=1.0)
        heapq.heappush(running, (now + 1, new))
        starts[new.partition_key] += 1
    assert starts["large"] / starts.total() == pytest.approx(0.5, abs=0.1)


class TestWhileTheCostIsChanged:
    """An engine with the other COST doesn't update the stored slots."""

    def start(self, store, **config):
        """Return an engine whose tenant "hidden" is last, and wrongly seems to hold slots."""
        engine = store.engine(cost="runtime", **config)
        put(engine, *[*tenants(9), "hidden"] * 9)
        first, *others = [job for job in take(engine, 30) if job.partition_key == "hidden"]
        end(engine, first, runtime=5.0)
        engine.set_partition("hidden", share=0.5)  # Now it seems to be the most loaded.
        ack_all(store.engine_named(engine.name), others)
        return engine

    def test_a_stream_of_new_tenants_does_not_starve_a_tenant(self, store):
        engine, started = self.start(store), []
        prune_engine(engine)
        for number in range(3 * 11 + 20):
            put(engine, f"new {number}")
            [job] = take(engine)
            end(engine, job, runtime=1.0)
            started.append(job.partition_key)
        assert "hidden" in started

    def test_the_reserve_is_exact(self, store):
        engine = self.start(store, max_concurrency=29, reserve=2)
        assert keys(take_prefetches(engine, 1, 1, capacity=29)) == ["hidden"]

    def test_its_leases_count(self, store):
        older = store.engine()
        put(older, *tenants(10) * 9)
        before = take(older, 25)
        engine = store.engine_named(older.name, cost="runtime")
        after = [job for _ in range(25) for job in take(engine)]
        assert set(Counter(keys(before + after)).values()) == {5}
