"""Whose turn it is: fairness, shares, priorities, limits, pauses."""

from __future__ import annotations

import sys
from collections import Counter

import pytest
from django.db import connections

from tests.contract.jobs import ack_all, drain, end, job, outcome, put, take
from tests.contract.stores import every_store, one_sql_store
from tests.engine_calls import finish_and_lease, prune_engine
from vtrr_django.domain.job import OutcomeKind

pytestmark = [one_sql_store, pytest.mark.quick_stores("postgres", "mariadb")]


def keys(leased: list) -> str:
    return "".join(one.partition_key for one in leased)


def test_partitions_take_turns_however_much_each_has_queued(store):
    engine = store.engine()
    put(engine, *"aaaaaaaaaa")
    put(engine, *"bb")
    put(engine, "c")
    assert keys(drain(engine)) == "abcabaaaaaaaa"


def test_a_batch_takes_the_jobs_that_single_leases_would_take(store):
    def lease_order(batch):
        engine = store.engine(completed_retention=0)
        jobs = [
            job("abcde"[n * n % 5], weight=1 + n % 4, priority=n % 3, id=f"j{n:03}")
            for n in range(30)
        ]
        engine.enqueue(jobs, {})
        engine.set_partition("b", share=3.0)
        engine.set_partition("e", share=0.5)
        return [one.id for one in drain(engine, batch)]

    single = lease_order(1)
    assert len(single) == 30
    for batch in (2, 3, 7, 100):
        assert lease_order(batch) == single


@pytest.mark.extended
@every_store
def test_a_newcomer_waits_for_at_most_one_job_of_each_other_tenant(store):
    engine = store.engine()
    put(engine, *["heavy"] * 500)
    others = [f"t{i}" for i in range(20)]
    put(engine, *others, *others)
    take(engine, 100)
    put(engine, "newcomer")
    order = [one.partition_key for one in take(engine, 30)]
    assert order.index("newcomer") <= len(others) + 1


@every_store
def test_ties_go_to_the_older_job(store):
    engine = store.engine()
    for number, key in [(3, "c"), (1, "a"), (2, "b")]:
        put(engine, key, id=f"id-{number}", given_id=True)
    assert [one.id for one in drain(engine)] == ["id-1", "id-2", "id-3"]


def test_shares_divide_the_queue_in_proportion(store):
    engine = store.engine()
    engine.set_partition("big", share=3.0)
    put(engine, *["big"] * 90, *["small"] * 90)
    assert Counter(one.partition_key for one in take(engine, 80)) == {"big": 60, "small": 20}


def test_a_new_share_reaches_jobs_that_already_wait(store):
    engine = store.engine()
    put(engine, *["a"] * 100, *["b"] * 100)
    take(engine, 20)
    engine.set_partition("a", share=4.0)
    after = Counter(one.partition_key for one in take(engine, 50))
    assert after["a"] >= 38
    engine.set_partition("a", share=None)
    assert engine.partitions(partition_key="a")[0].share == 1.0


def test_a_declared_share_counts_until_an_operator_sets_another(store):
    engine = store.engine()
    engine.enqueue([job("a")], {"a": 2.0})
    assert engine.partitions(partition_key="a")[0].share == 2.0
    engine.set_partition("a", share=5.0)
    engine.enqueue([job("a")], {"a": 3.0})
    assert engine.partitions(partition_key="a")[0].share == 5.0
    engine.set_partition("a", share=None)
    assert engine.partitions(partition_key="a")[0].share == 3.0


def test_weights_count(store):
    engine = store.engine()
    put(engine, *["heavy"] * 10, weight=5)
    put(engine, *["light"] * 50)
    counts = Counter(one.partition_key for one in take(engine, 30))
    assert 4 <= counts["heavy"] <= 6


def test_priority_goes_first_within_a_partition_and_never_across(store):
    engine = store.engine()
    low, high = put(engine, "a", priority=-5)[0], put(engine, "a", priority=100)[0]
    normal = put(engine, "a")[0]
    [other] = put(engine, "b", priority=-100)
    order = [one.id for one in drain(engine)]
    assert [x for x in order if x != other] == [high, normal, low]
    assert order.index(other) <= 1


@pytest.mark.extended
@every_store
def test_no_partition_is_over_its_limit_and_none_blocks_another(store):
    engine = store.engine(partition_limit=2)
    put(engine, *["a"] * 10, *["b"] * 3)
    leased = take(engine, 10)
    assert Counter(one.partition_key for one in leased) == {"a": 2, "b": 2}
    assert take(engine, 10) == []
    assert all(row["delivery_count"] == 0 for row in store.live(engine.name).values())
    [one] = [x for x in leased if x.partition_key == "a"][:1]
    assert end(engine, one)
    assert keys(take(engine, 10)) == "a"
    ack_all(engine, leased)
    assert len(drain(engine)) == 8


def test_a_limit_set_at_run_time_counts_at_once_and_can_be_lifted(store):
    engine = store.engine()
    put(engine, *["a"] * 10)
    engine.set_partition("a", limit=3)
    assert len(take(engine, 10)) == 3
    engine.set_partition("a", limit=5)
    assert len(take(engine, 10)) == 2
    engine.set_partition("a", limit=None)
    assert len(take(engine, 10)) == 5


def test_a_dead_holder_frees_its_place(store):
    engine = store.engine(partition_limit=1)
    put(engine, "a", "a")
    take(engine)
    assert take(engine) == []
    store.advance(engine.name, 60)
    assert len(take(engine)) == 1
    assert take(engine) == []


def test_reserve_keeps_places_for_newcomers(store):
    engine = store.engine(max_concurrency=4, reserve=1)
    put(engine, *["a"] * 10)
    assert len(take(engine, 10)) == 3
    put(engine, "b")
    assert keys(take(engine, 10)) == "b"


def test_a_paused_partition_waits_and_loses_nothing(store):
    engine = store.engine()
    put(engine, "a", "b", "a")
    engine.pause("a")
    put(engine, "a")
    assert keys(drain(engine)) == "b"
    assert engine.partitions(partition_key="a")[0].paused
    engine.resume("a")
    assert keys(drain(engine)) == "aaa"


def test_a_paused_queue_waits_and_its_leased_jobs_end(store):
    engine = store.engine()
    put(engine, "a", "b")
    [leased] = take(engine)
    engine.pause()
    put(engine, "c")
    assert take(engine, 10) == []
    assert engine.stats().paused
    assert end(engine, leased)
    engine.resume()
    assert keys(drain(engine)) == "bc"


def test_a_tenant_is_not_punished_after_the_busy_period(store):
    engine = store.engine()
    put(engine, *["a"] * 20)
    drain(engine)
    put(engine, *["a"] * 3)
    put(engine, *["b"] * 3)
    assert keys(drain(engine)) == "ababab"


@pytest.mark.extended
@every_store
@pytest.mark.parametrize("leasing", [0, 1])
@pytest.mark.parametrize(("backlogs", "batch"), [("aaaaabbbbbccccc", 10), ("aaabbbc", 5)])
def test_prefetched_jobs_that_are_released_keep_their_turns(store, backlogs, batch, leasing):
    engine = store.engine()
    engine.set_partition("c", share=2.0)
    put(engine, *backlogs, weight=2)
    _, *prefetched = take(engine, batch)
    outcomes = [outcome(OutcomeKind.RELEASE, one, runtime=0.0) for one in prefetched]
    _, first = finish_and_lease(engine, outcomes, leasing, worker_id="w", lease_seconds=60)
    again = first + take(engine, len(prefetched) - leasing)
    assert [one.id for one in again] == [one.id for one in prefetched]


@pytest.mark.extended
@every_store
def test_pruning_forgets_idle_tenants_and_changes_nobodys_turn(store):
    def play(prune: bool) -> str:
        engine = store.engine()
        engine.set_partition("set", share=2.0)
        put(engine, *["a"] * 6, *[f"t{i}" for i in range(8)], "set")
        order = [one.partition_key for one in take(engine, 12)]
        if prune:
            prune_engine(engine)
        put(engine, *["t1", "t2", "new", "set", "set", "set"], *["a"] * 3)
        if prune:
            prune_engine(engine)
        order += [one.partition_key for one in drain(engine)]
        return " ".join(order)

    assert play(prune=True) == play(prune=False)
    engine = store.engine()
    engine.set_partition("set", share=2.0)
    put(engine, *[f"t{i}" for i in range(40)], "set")
    drain(engine, 50)
    put(engine, "t1")
    assert len(store.remembered(engine.name)) == 41
    prune_engine(engine, 7)
    assert store.remembered(engine.name) == {"set", "t1"}
    assert {one.partition_key for one in engine.partitions()} == {"set", "t1"}
    [idle] = engine.partitions(partition_key="set")
    assert (idle.share, idle.ready, idle.leased) == (2.0, 0, 0)
    assert engine.partitions(partition_key="t7") == [], "it has neither jobs nor settings"
    assert len(drain(engine)) == 1


@pytest.mark.extended
@every_store
@pytest.mark.parametrize("idle", [1, 10])
def test_partitions_are_listed_alike_for_any_limit_and_number_of_idle_tenants(store, idle):
    engine = store.engine()
    put(engine, *[f"idle{i}" for i in range(idle)])
    drain(engine)
    put(engine, "running")
    take(engine, 1)
    put(engine, "one", "two", "two")
    engine.enqueue([job("two", delay=60.0), job("waiting", delay=60.0)], {})
    engine.set_partition("one", share=3.0)
    engine.set_partition("configured", share=2.0)

    listed = engine.partitions(limit=sys.maxsize)

    assert [(t.partition_key, t.ready, t.scheduled, t.leased, t.share) for t in listed[:2]] == [
        ("two", 2, 1, 0, 1.0),
        ("one", 1, 0, 0, 3.0),
    ]
    assert sorted((t.partition_key, t.scheduled, t.leased, t.share) for t in listed[2:]) == [
        ("configured", 0, 0, 2.0),
        ("running", 0, 1, 1.0),
        ("waiting", 1, 0, 1.0),
    ]
    assert listed[0].oldest_ready_at is not None
    for limit in (2, 10):
        assert engine.partitions(limit=limit) == listed[:limit]


@pytest.mark.extended
def test_one_call_leases_from_very_many_partitions(store):
    engine = store.engine()
    ids = engine.enqueue([job(f"tenant {n}") for n in range(700)], {})
    assert [one.id for one in take(engine, 1000)] == ids
    assert engine.depth().ready == 0


@pytest.mark.stores("postgres")
def test_leasing_with_server_side_binding(store, monkeypatch, request):
    connection = connections[store.alias]
    monkeypatch.setitem(connection.settings_dict["OPTIONS"], "server_side_binding", True)
    connection.close()
    request.addfinalizer(connection.close)
    engine = store.engine()
    assert put(engine, "a", "b") == [one.id for one in drain(engine)]


def test_a_tie_is_broken_by_a_tenants_new_first_job(store):
    engine = store.engine()
    _, _, _, older = put(engine, *"abab")
    take(engine, 2)
    [urgent] = put(engine, "a", priority=10)
    assert [take(engine)[0].id for _ in range(2)] == [older, urgent]
