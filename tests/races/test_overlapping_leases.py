"""Leases that run at the same time keep the fair order of COST="weight"."""

from collections import Counter
from unittest import mock

import pytest

from tests.clock import Clock
from tests.contract.jobs import put, take
from tests.races.stores import many_writers
from tests.races.threads import open_transaction, together
from tests.races.waiting import until
from vtrr_django.db.procedures import Procedures
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models import Partition

pytestmark = [pytest.mark.extended, many_writers]


def keys(leased):
    return [job.partition_key for job in leased]


def tag_of(engine, key):
    return engine.partitions(partition_key=key)[0].virtual_time


def locked(engine, key):
    return open_transaction(engine, lambda: engine.set_partition(key, share=1.0))


def count_leases(engine):
    engine.set_partition("paid", share=10.0)
    put(engine, *["paid", "free"] * 350)
    leased = together(*[lambda: [key for _ in range(80) for key in keys(take(engine))]] * 4)
    return Counter(key for own in leased for key in own)


def check_shares(store):
    """A lease that a busy machine stalls is passed over, and its tenant only catches up later."""
    record = StuckPartitions.record_stall
    for _ in range(5):
        with mock.patch.object(
            StuckPartitions, "record_stall", autospec=True, side_effect=record
        ) as stall:
            counts = count_leases(store.engine())
        if not stall.called:
            break
    assert counts.total() == 320
    assert 8 <= counts["paid"] / counts["free"] <= 12


def test_shares_hold(store):
    check_shares(store)


def test_simultaneous_leases_are_divided_equally(store):
    spreads = []
    for _ in range(5):  # A lease that stalls is passed over, so one split may be uneven.
        engine = store.engine()
        put(engine, *"abc" * 12)
        leased = together(*[lambda engine=engine: take(engine)] * 12)
        counts = Counter(job.partition_key for [job] in leased)
        spreads.append(max(counts.values()) - min(counts[key] for key in "abc"))
    assert sorted(spreads)[2] <= 2


def check_one_job_each(store):
    engine = store.engine()
    put(engine, *[f"tenant {number}" for number in range(850)] * 2)
    leased = together(*[lambda: [key for _ in range(100) for key in keys(take(engine))]] * 8)
    assert len({key for own in leased for key in own}) == 800


def test_a_tenant_that_another_lease_has_just_served_gets_no_second_job(store):
    check_one_job_each(store)


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("check", [check_shares, check_one_job_each])
def test_the_order_holds_without_procedures(store, monkeypatch, check):
    monkeypatch.setattr(Procedures, "usable", False)
    check(store)


def test_a_skipped_tenant_keeps_its_turns_and_moves_no_new_tenant_back(store):
    engine = store.engine()
    put(engine, *"ab" * 30)
    with locked(engine, "a"):
        assert keys(take(engine, 15)) == ["b"] * 15
    put(engine, "new")
    assert keys(take(engine, 16)) == ["a", "new", *["a"] * 14]


def test_a_tenant_that_stays_locked_holds_back_neither_jobs_nor_the_queues_time(store):
    engine = store.engine()
    put(engine, "a", *"b" * 2000)
    rows = Partition.objects.using(store.alias).filter(queue=engine.name)

    def time_has_moved():
        assert keys(take(engine)) == ["b"]
        return rows.filter(leased_tag__gt=1).exists()

    with locked(engine, "a"):
        until(time_has_moved, "the queue's time to pass the locked tenant")
        put(engine, "new", "new")
        assert tag_of(engine, "new") == tag_of(engine, "b") - 1
    assert keys(take(engine)) == ["a"]


def test_a_series_of_transactions_does_not_make_leases_wait_for_each_one(store, monkeypatch):
    clock, stalls, record = Clock(1000), [], StuckPartitions.record_stall
    monkeypatch.setattr("vtrr_django.engines.sql.overlap.time", clock)
    monkeypatch.setattr(
        StuckPartitions, "record_stall", lambda *call: (stalls.append(clock.now), record(*call))
    )
    engine = store.engine()
    put(engine, *"ab" * 50)
    for number in range(1, 8):
        with locked(engine, "a"):
            assert keys(take(engine, 1) + take(engine, 3) + take(engine, 1)) == ["b"] * 5
        assert keys(take(engine)) == ["a"]
        clock.now = 1000 + number / 4
    assert stalls == [1000, 1000.25, 1001.25]


def test_backlogs_that_join_a_round_at_once_are_not_taken_for_a_stream(store):
    engine = store.engine()
    backlogs = [f"backlog {number}" for number in range(30)]
    put(engine, *backlogs * 2)
    # Overlapping leases leave this state if each has counted fewer than nine members.
    rows = Partition.objects.using(store.alias).filter(queue=engine.name)
    rows.filter(partition_key__in=backlogs[:12]).update(leased_tag=1, virtual_time=2)
    take(engine, 18)
    put(engine, "new")
    assert keys(take(engine)) == ["new"]
