"""Beside an old snapshot, leases start from remembered positions, and overlook no job."""

import threading
import time
from contextlib import closing, contextmanager

import pytest
from django.db import connections, transaction

from tests.clock import Clock
from tests.contract.jobs import LEASE_SECONDS, ack_all, drain, end, exchange, ids_of, put, take
from tests.races.threads import Background
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.engines.sql.procedures import positions
from vtrr_django.engines.sql.procedures.source import prefix

pytestmark = [pytest.mark.stores("postgres"), pytest.mark.extended]


@pytest.fixture(autouse=True)
def clock(monkeypatch):
    monkeypatch.setattr(positions, "time", clock := Clock())
    return clock


@pytest.fixture
def bloat(store, clock):
    """Return a function that leaves an engine with positions, and returns its backlog's ids."""

    def run(engine):
        ids = put(engine, *["big"] * (positions.MANY_ENTRIES + 600))
        store.advance(engine.name, 60)
        # That leaves dead rows with the real time, which the positions must not reach back to.
        time.sleep(positions.MARGIN / 1e6)
        for _ in range(positions.MANY_ENTRIES // 500 + 1):
            ack_all(engine, take(engine, 500))
        for _ in range(2):
            clock.sleep(positions.KEEP_SECONDS)
            reply = exchange(engine)
            ack_all(engine, reply.jobs)
        assert reply.is_costly
        return ids[-98:]

    with closing(connections[store.alias].copy()) as other, other.cursor() as cursor:
        cursor.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
        cursor.execute("SELECT 1")
        yield run


@contextmanager
def committed_afterwards(store, engine, *keys, **fields):
    """Enqueue jobs two minutes ago, in a transaction that commits after the block."""
    ids, stored, ended = [], threading.Event(), threading.Event()

    def enqueue():
        with transaction.atomic(store.alias):
            ids.extend(put(engine, *keys, **fields))
            store.advance(engine.name, 120)
            stored.set()
            assert ended.wait(120)

    thread = Background(enqueue)
    try:
        assert stored.wait(30)
        yield ids
    finally:
        ended.set()
        thread.result()


def entries_skipped(store):
    with connections[store.alias].cursor() as cursor:
        cursor.execute(
            f"SELECT {prefix()}entries_skipped() + sum(idx_tup_read - idx_tup_fetch) "
            "FROM pg_stat_user_indexes "
            "WHERE indexrelname IN ('vtrr_job_line', 'vtrr_job_lease', 'vtrr_job_due')"
        )
        return cursor.fetchone()[0]


def test_a_lease_skips_the_finished_jobs(store, bloat):
    engine = store.engine()
    backlog, before = bloat(engine), entries_skipped(store)
    assert [take(engine)[0].id for _ in range(10)] == backlog[:10]
    assert entries_skipped(store) - before < positions.MANY_ENTRIES < before


@pytest.mark.parametrize(
    ("keys", "fields"),
    [(["big"], {}), (["big", "big"], {}), (["small"], {}), (["small"], {"delay": 1})],
    ids=["one job", "in bulk", "another tenant", "already due"],
)
def test_a_late_commit_runs_when_the_positions_expire(store, bloat, clock, keys, fields):
    engine = store.engine()
    with committed_afterwards(store, engine, *keys, **fields) as late:
        backlog = bloat(engine)
    assert ids_of(take(engine, 2)) == backlog[:2], "The jobs must be behind the positions."
    clock.sleep(positions.KEEP_SECONDS)
    assert ids_of(take(engine, len(late))) == late


@pytest.mark.parametrize(("key", "delay"), [("big", 0), ("small", 0), ("small", 1)])
def test_a_late_commit_runs_at_once_if_nothing_else_can(store, bloat, key, delay):
    engine = store.engine()
    with committed_afterwards(store, engine, key, delay=delay) as late:
        backlog = bloat(engine)
    found = ids_of(drain(engine, 50))
    if delay:  # The empty lease has dropped the positions.
        found += ids_of(take(engine))
    assert found == backlog + late


def test_a_late_commit_runs_although_the_full_scan_served_another_tenant(store, bloat, clock):
    engine = store.engine()
    with committed_afterwards(store, engine, "other", "other") as late:
        bloat(engine)
        put(engine, *["other"] * 5)
        while take(engine)[0].partition_key != "other":
            pass
    clock.sleep(positions.KEEP_SECONDS)
    assert take(engine)[0].partition_key == "big"
    assert late[0] in ids_of(take(engine) + take(engine))


@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_other_changes_apply_at_once(store, bloat, cost):
    engine = store.engine(cost=cost)
    backlog, other = bloat(engine), store.engine_named(engine.name, cost=cost)
    released, retried = take(engine, 2)
    end(other, released, OutcomeKind.RELEASE)
    end(other, retried, OutcomeKind.RETRY, delay=0.000001)
    assert ids_of(take(engine)) == [released.id]
    for count in (1, 2):
        urgent = put(other, *["big"] * count, priority=5)
        assert ids_of(take(engine, count)) == urgent
    assert put(other, "small") == ids_of(take(engine))
    other.cancel([backlog[2]])
    assert ids_of(take(engine, 200)) == [*backlog[3:], retried.id]


def test_a_reserve_counts_leases_that_are_shorter_than_the_earlier_ones(store, bloat):
    engine = store.engine(reserve=1, max_concurrency=1000)
    bloat(engine)
    request = LeaseRequest((), 1, "w", LEASE_SECONDS / 2, prefetches=(1,), capacity=3)
    assert [len(engine.exchange(request).jobs) for _ in range(3)] == [1, 1, 0]


def test_many_running_jobs_are_not_mistaken_for_a_snapshot(store):
    engine = store.engine(cost="runtime")
    for number in range(positions.MANY_ENTRIES // 500 + 1):
        # Another test's transaction can keep dead entries, so no tenant may have many.
        put(engine, *[f"tenant {number}"] * 500)
        assert len(take(engine, 500)) == 500
    put(engine, *["new"] * 3)
    assert [exchange(engine).is_costly for _ in range(3)] == [False] * 3


def test_a_flood_of_due_jobs_is_not_left_behind(store, bloat, clock):
    engine = store.engine()
    with committed_afterwards(store, engine, *["due"] * 450, delay=1):
        bloat(engine)
    clock.sleep(positions.KEEP_SECONDS)
    for _ in range(3):
        take(engine, 4)
    assert engine.depth().scheduled == 0


def test_one_long_scan_as_after_a_purge_changes_nothing():
    remembered = positions.Positions()
    for found in ({"since": 1}, None, {"since": 2}):
        remembered.record_full_scan(found, ["big"])
        assert remembered.current() is None
        assert not remembered.are_needed
