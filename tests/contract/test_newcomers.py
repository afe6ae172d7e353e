"""A stream of new tenants neither starves the others nor loses its own place."""

import itertools
import random
from collections import deque

import pytest

from tests.contract.jobs import ack_all, end, ids_of, put, take, take_prefetches
from tests.contract.oracle import FairQueue
from tests.contract.stores import one_sql_store

costs = pytest.mark.parametrize("cost", ["weight", "runtime"])
_numbers = itertools.count()


def new_keys(count):
    return [f"new {next(_numbers)}" for _ in range(count)]


def run_one(engine, runtime=1.0):
    [leased] = take(engine)
    assert end(engine, leased, runtime=runtime)
    return leased.partition_key


def wait_in_stream(engine, key, **fields):
    """Replace each job that ends with a new tenant's. Return how many start before ``key``."""
    for count in range(150):
        if run_one(engine) == key:
            return count
        put(engine, *new_keys(1), **fields)
    return pytest.fail(f"Tenant {key} is starving.")


@one_sql_store
@costs
@pytest.mark.parametrize(("waiting", "weight"), [(20, 1), (1, 1000)])
def test_a_second_job_starts_although_new_tenants_keep_arriving(store, cost, waiting, weight):
    engine = store.engine(cost=cost)
    put(engine, "old", weight=weight)
    put(engine, "old", id="zzz")  # It loses every tie.
    put(engine, *new_keys(waiting), weight=weight)
    assert run_one(engine, runtime=3600) == "old"
    assert wait_in_stream(engine, "old", weight=weight) <= 2 * waiting + 20


@one_sql_store
@costs
def test_a_first_job_starts_whatever_its_id(store, cost):
    engine = store.engine(cost=cost)
    put(engine, "last", id="zzz")
    put(engine, *new_keys(20))
    assert wait_in_stream(engine, "last") <= 30


@one_sql_store
@costs
def test_a_single_burst_of_new_tenants_changes_nothing(store, cost):
    engine = store.engine(cost=cost)
    put(engine, "old", "old", *new_keys(50))
    for _ in range(51):
        run_one(engine)
    put(engine, "next")
    assert run_one(engine) == "next"


@costs
def test_many_backlogs_in_step_are_not_taken_for_a_stream(store, cost):
    engine = store.engine(cost=cost)
    put(engine, "early", "early", weight=1000)
    run_one(engine, runtime=1000)
    take(engine)  # The virtual time is large now, so successive nudges are equal.
    for tenants, jobs in ((11, 10), (7, 18), (7, 75)):  # Some arrive in the middle of a round.
        put(engine, *new_keys(tenants) * 10)
        for _ in range(jobs):
            run_one(engine, runtime=0.5)
            tags = {one.virtual_time: one.lag for one in engine.partitions() if one.ready}
            current = max(tags) - tags[max(tags)]
            assert current < min(tags) + 0.01, "The queue's time has passed a waiting tenant."


def test_tenants_still_take_turns_at_an_enormous_virtual_time(store):
    engine = store.engine()
    put(engine, "early", "early")
    take(engine)
    engine.advance("early", 2.0**43 - 2)
    take(engine)
    put(engine, *"aaabbb")
    assert "".join(run_one(engine) for _ in range(6)) == "ababab"


def test_a_huge_job_that_ends_a_round_puts_no_backlog_before_new_tenants(store):
    engine = store.engine()
    put(engine, *["flood"] * 100, *new_keys(9))
    assert all(ack_all(engine, take(engine, 10)))
    put(engine, *new_keys(10), weight=1_000_000)
    assert all(ack_all(engine, take(engine, 10)))
    put(engine, "next")
    assert [one.partition_key for one in take(engine, 20)].index("next") <= 12


@pytest.mark.parametrize("together", [1, 25])
def test_a_round_only_passes_the_next_tenant_by_run_time(store, together):
    engine = store.engine(cost="runtime")
    put(engine, *["near", "middle", "far"] * 2)
    for runtime in (10, 20, 30):
        run_one(engine, runtime)
    for count in (7, 10):  # With those three, they fill both halves of the round.
        put(engine, *new_keys(count))
        for _ in range(0, count, together):
            take(engine, min(count, together))
    put(engine, "next")
    assert [run_one(engine) for _ in range(4)] == ["near", "next", "middle", "far"]


def test_short_jobs_at_their_largest_lead_do_not_starve_longer_ones(store):
    engine = store.engine(cost="runtime")
    put(engine, "holder", "holder")
    take(engine)  # It is never charged, so its tenant holds the queue's virtual time back.
    put(engine, "long", "long", *["short"] * 50)
    assert run_one(engine, runtime=200) == "long"
    assert "long" in (run_one(engine, runtime=10) for _ in range(35))


@pytest.mark.extended
@costs
def test_the_engine_and_the_oracle_end_the_same_rounds(store, cost):
    dice = random.Random(cost)
    engine, oracle = store.engine(cost=cost), FairQueue(measured=cost == "runtime")
    running = deque()
    for _ in range(120):
        keys = new_keys(max(0, 25 - len(oracle.ready()))) + dice.choices(
            "abc", k=dice.random() < 0.1
        )
        weight = dice.choice([1, 1, 1, 3])
        for key, job_id in zip(keys, put(engine, *keys, weight=weight), strict=True):
            oracle.enqueue(job_id, key, weight=weight)
        sizes = dice.choice([(1,), (1,), (1, 1, 1), (4,), (12,)])
        running += (leased := take_prefetches(engine, *sizes))
        assert ids_of(leased) == oracle.lease_prefetches(sizes)
        while len(running) > 3:
            runtime = dice.choice([0.01, 1.0, 5.0])
            oracle.finish(running[0].id, runtime)
            assert end(engine, running.popleft(), runtime=runtime)
    put(engine, "last")
    assert engine.partitions(partition_key="last")[0].virtual_time == oracle.virtual_time > 4
