"""How worker slots are divided: ``COST="runtime"``, ``RESERVE`` and prefetched batches."""

from __future__ import annotations

import heapq
import json
import random
from collections import Counter

import pytest

from tests.contract.jobs import LEASE_SECONDS, ack_all, end, put, take, take_prefetches
from vtrr_django.domain.job import Expiry, Renewal
from vtrr_django.domain.leasing.request import (
    PREFETCH_BYTES,
)


def keys(leased):
    return "".join(one.partition_key for one in leased)


def renew(engine, leased, runtime):
    renewal = Renewal(job_id=leased.id, token=leased.token, runtime=runtime)
    assert engine.renew([renewal], lease_seconds=LEASE_SECONDS) == [True]


def run(engine, count, seconds):
    """Run jobs on one slot, and return their tenants. ``seconds`` has each tenant's run time."""
    order = ""
    for _ in range(count):
        [leased] = take(engine)
        assert end(engine, leased, runtime=seconds[leased.partition_key])
        order += leased.partition_key
    return order


@pytest.fixture
def engine(store):
    return store.engine(cost="runtime")


@pytest.mark.extended
@pytest.mark.parametrize("slots", [1, 2, 3, pytest.param(16, marks=pytest.mark.extended)])
def test_shares_divide_time_on_any_number_of_slots(engine, slots):
    engine.set_partition("a", share=3.0)
    put(engine, *"a" * 200, *"b" * 400)
    dice, seconds = random.Random(1), {"a": 5.0, "b": 1.0}
    running, used, now = [], Counter(), 0.0
    for _ in range(200):
        for leased in take(engine, slots - len(running)):
            runtime = seconds[leased.partition_key] * dice.uniform(0.9, 1.1)
            heapq.heappush(running, (now + runtime, runtime, leased))
        for _, _, leased in running:
            used[leased.partition_key] += running[0][0] - now
        now, runtime, leased = heapq.heappop(running)
        assert end(engine, leased, runtime=runtime)
    assert used["a"] / used.total() == pytest.approx(0.75, abs=0.02)


def test_long_jobs_do_not_take_the_slots_that_short_ones_free(engine):
    put(engine, *"b" * 30)
    short = take(engine, 4)
    put(engine, *"a" * 10)
    long = []
    for _ in range(12):
        assert end(engine, short.pop(), runtime=1.0)
        [leased] = take(engine)
        (long if leased.partition_key == "a" else short).append(leased)
    assert (len(long), len(short)) == (2, 2)


def test_a_tenant_that_holds_nothing_gets_a_slot_despite_its_debt(engine):
    put(engine, "a", "a", *"b" * 9)
    first = take(engine, 3)
    assert keys(first) == "aba"
    for leased in first:
        assert end(engine, leased, runtime=3600.0 if leased.partition_key == "a" else 0.1)
    assert keys(take(engine)) == "b"
    put(engine, "a")
    assert keys(take(engine)) == "a"


def test_a_tenant_with_short_jobs_may_hold_one_more_slot_while_it_is_behind(engine):
    put(engine, *"ab" * 9)
    assert run(engine, 2, {"a": 50.0, "b": 0.01}) == "ab"
    assert keys(take(engine, 7)) == "babbaba"


@pytest.mark.parametrize("backlog", ["", "aa"])
@pytest.mark.parametrize("renewed", [False, True])
def test_time_in_a_slot_that_no_one_wanted_is_not_charged(engine, backlog, renewed):
    put(engine, "a", *backlog)
    [long] = take(engine)
    for _ in range(9):
        put(engine, "b")
    if renewed:
        renew(engine, long, 1800.0)
    assert end(engine, long, runtime=3600.0)
    put(engine, "a", "a")
    assert run(engine, 4, {"a": 1.0, "b": 1.0}) == "baba"


def test_a_job_is_no_longer_charged_once_the_others_have_been_served(engine):
    put(engine, "a", "b")
    [long] = take(engine)
    assert run(engine, 1, {"b": 1.0}) == "b"
    renew(engine, long, 20.0)
    put(engine, *"c" * 9)
    assert end(engine, long, runtime=3600.0)
    put(engine, "a", "a")
    assert run(engine, 4, {"a": 1.0, "c": 1.0}) == "caca"


@pytest.mark.parametrize(("alone", "order"), [(0, "bbbbbba"), (4, "bba"), (9, "ba")])
def test_a_debt_lasts_until_the_others_have_had_as_much_time(engine, alone, order):
    seconds = {"a": 5.5, "b": 1.0}
    put(engine, "a", *"b" * 20)
    assert run(engine, 1 + alone, seconds) == "a" + "b" * alone
    put(engine, "a")
    assert run(engine, len(order), seconds) == order


def test_a_new_job_makes_its_tenant_wait_even_before_a_worker_has_seen_it(engine):
    put(engine, "a", "a", "b")
    long, short = take(engine), take(engine)
    assert ack_all(engine, short) == [True]
    put(engine, "c")
    [before] = engine.partitions(partition_key="a")
    renew(engine, long[0], 10.0)
    [after] = engine.partitions(partition_key="a")
    assert after.lag - before.lag == pytest.approx(10.0)


def test_time_is_charged_at_renewals_and_at_the_end_in_proportion_to_the_share(engine):
    engine.set_partition("a", share=4.0)
    put(engine, "a", "a", "b")
    [leased] = take(engine)

    def virtual_time():
        return engine.partitions(partition_key="a")[0].virtual_time

    start = virtual_time()
    for seconds in (8.0, 20.0):
        renew(engine, leased, seconds)
        assert virtual_time() == pytest.approx(start + seconds / 4)
    assert end(engine, leased, runtime=28.0)
    assert virtual_time() == pytest.approx(start + 28 / 4)


def test_a_debt_is_limited_to_a_few_jobs(engine):
    put(engine, *"ba" * 20)
    assert keys(take(engine)) == "b"  # It keeps running, so "a" always holds less.
    assert run(engine, 15, {"a": 10.0}) == "a" * 15
    # The excess of its last job has advanced the queue's virtual time instead.
    assert 3 * 10 + 60 <= engine.partitions(partition_key="a")[0].lag <= 4 * 10 + 60


def test_a_prefetched_batch_holds_one_slot_until_its_last_job_ends(engine):
    put(engine, *"b" * 20)
    batch = take_prefetches(engine, 10)
    put(engine, *"a" * 9)
    assert keys(take(engine, 3)) == "aba"
    assert all(ack_all(engine, batch[:-1]))
    assert sorted(keys(take(engine, 2))) == ["a", "b"]


def test_a_batch_only_has_jobs_of_tenants_that_could_have_its_slot(engine):
    put(engine, *"a" * 9)
    take(engine)
    put(engine, *"b" * 9)
    assert keys(take_prefetches(engine, 5)) == "bbbbb"


def test_short_jobs_are_not_prefetched_behind_one_that_may_be_long(engine):
    put(engine, *"b" * 9)
    assert run(engine, 1, {"b": 0.01}) == "b"
    put(engine, *"a" * 9)
    assert [keys(take_prefetches(engine, 5)) for _ in range(2)] == ["b", "aaaaa"]


@pytest.mark.parametrize(("tenants", "batch"), [("abc", "a"), ("abcd", "abc")])
def test_new_tenants_only_share_a_batch_if_many_are_waiting(engine, tenants, batch):
    put(engine, *tenants * 2)
    assert keys(take_prefetches(engine, 3)) == batch


@pytest.mark.parametrize("cost", ["weight", "runtime"])
class TestReserve:
    @pytest.fixture
    def engine(self, store, cost):
        engine = store.engine(cost=cost, max_concurrency=4, reserve=1)
        put(engine, *"ab" * 10)
        return engine

    def test_the_last_slot_only_goes_to_a_tenant_that_holds_none(self, engine):
        assert keys(take_prefetches(engine, 1, 1, 1, 1, capacity=4)) == "aba"
        put(engine, "c", "c")
        leased = take_prefetches(engine, 1, capacity=4)
        assert keys(leased) == "c"
        assert end(engine, leased[0], runtime=1.0)
        assert keys(take_prefetches(engine, 1, capacity=4)) == "c"

    @pytest.mark.parametrize(("capacity", "used"), [(6, 5), (0, 6)])
    def test_it_is_taken_from_the_slots_that_workers_report(self, engine, capacity, used):
        assert len(take_prefetches(engine, *[1] * 8, capacity=capacity)) == used

    def test_a_batch_uses_one_slot(self, engine):
        engine.pause("b")
        assert keys(take_prefetches(engine, 2, capacity=4)) == "aa"
        engine.resume("b")
        assert len(take_prefetches(engine, 1, 1, 1, capacity=4)) == 2

    def test_a_newcomer_is_found_behind_many_busy_tenants(self, store, cost):
        engine = store.engine(cost=cost, max_concurrency=31, reserve=1)
        engine.set_partition("new", share=0.001)
        put(engine, "new", *[f"{number}" for number in range(30)] * 3)
        first, *busy = take_prefetches(engine, *[1] * 31, capacity=31)
        assert end(engine, first, runtime=1.0)
        put(engine, "new")
        assert (len(busy), keys(take_prefetches(engine, 1, capacity=31))) == (30, "new")


def test_tenants_that_wait_for_an_unreserved_slot_save_up_no_turns(store):
    engine = store.engine(max_concurrency=4, reserve=1)
    put(engine, *"ab" * 10)
    heavy = take(engine, 3)
    put(engine, *"c" * 20)
    for _ in range(8):
        leased = take_prefetches(engine, 1, capacity=4)
        assert keys(leased) == "c"
        ack_all(engine, leased)
    ack_all(engine, heavy)
    assert keys(take(engine, 5)) == "babac"


def payload(size):
    return json.dumps({"args": ["x" * size], "kwargs": {}})


@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_a_batch_is_limited_in_bytes(store, cost):
    engine = store.engine(cost=cost)
    put(engine, *"a" * 3, payload=payload(PREFETCH_BYTES * 2 // 5))
    put(engine, *"a" * 6, payload=payload(PREFETCH_BYTES * 2))
    assert [len(take_prefetches(engine, 10)) for _ in range(3)] == [2, 1, 1]
    assert len(take_prefetches(engine, 10, 10)) == 2
    assert [len(job.args[0]) for job in take(engine, 10)] == [PREFETCH_BYTES * 2] * 3


def test_a_large_payload_is_charged_although_its_job_takes_no_time(engine):
    put(engine, "a", "a", payload=payload(500_000))
    put(engine, *"b" * 5)
    assert run(engine, 5, {"a": 0.0, "b": 0.01}) == "abbba"


def test_a_batch_that_an_older_worker_has_reclaimed_no_longer_counts(store, engine):
    put(engine, *"b" * 20, "c")
    assert keys(take(engine, 2)) == "bc"
    take_prefetches(engine, 5)
    older = store.engine_named(engine.name)
    for job_id, token in list(engine.lease_tokens(list(store.live(engine.name))).items()):
        if engine.job(job_id).partition_key == "b":
            older.expire([Expiry(job_id=job_id, token=token)])
    assert keys(take(engine, 3)) == "bbb"
    put(engine, *"a" * 5)
    assert keys(take(engine, 3)) == "aaa"
