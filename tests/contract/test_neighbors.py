"""One tenant's scheduled or blocked jobs, and the number of tenants, don't delay the others."""

import json

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.contract.jobs import drain, end, job, put, take
from tests.contract.stores import SQL_STORES, one_sql_store
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import (
    PREFETCH_BYTES,
)
from vtrr_django.engines.sql import heads
from vtrr_django.models import Job, Partition

FLOOD = 2500
"""Twice as many jobs as ten leases promote on Redis, and more than they do on SQL."""


def leased_ids(engine, calls):
    return [one.id for _ in range(calls) for one in take(engine)]


@pytest.mark.extended
@one_sql_store
def test_a_due_job_does_not_wait_for_other_tenants_due_jobs(store, size):
    engine = store.engine()
    put(engine, *["large"] * size(FLOOD, 50_000), delay=100.0)
    [retried] = put(engine, "retried")
    assert end(engine, take(engine)[0], OutcomeKind.RETRY, delay=200.0)
    [small] = put(engine, "small", delay=200.0)
    [urgent] = put(engine, "large", delay=200.0, priority=1)
    put(engine, "small", "later", delay=3600.0, priority=5)
    put(engine, *["also large"] * 300, delay=300.0)
    store.advance(engine.name, 400)
    first = leased_ids(engine, 4)
    assert {retried, small, urgent} < set(first)


@pytest.mark.extended
@one_sql_store
def test_tenants_with_many_due_jobs_take_turns_and_keep_their_order(store):
    engine = store.engine()
    expected = {
        # The later jobs of each tenant are due first.
        key: [put(engine, *[key] * (count // 2), delay=delay + wait) for wait in (50.0, 0.0)]
        for key, count, delay in (("a", 600, 100.0), ("b", 300, 200.0))
    }
    store.advance(engine.name, 400)
    leased = drain(engine, batch=50)
    assert [one.partition_key for one in leased[:600]].count("b") == 300
    for key, (later, earlier) in expected.items():
        assert [one.id for one in leased if one.partition_key == key] == earlier + later


@one_sql_store
def test_a_paused_tenants_due_jobs_do_not_make_the_queue_look_empty(store):
    engine = store.engine()
    engine.pause("paused")
    put(engine, *["paused"] * 500, delay=100.0)
    small = put(engine, "small", delay=200.0)
    store.advance(engine.name, 400)
    assert leased_ids(engine, 1) == small


@pytest.mark.stores(*SQL_STORES)
def test_due_jobs_are_found_behind_more_tenants_than_one_scan_reads(store, monkeypatch):
    monkeypatch.setattr(heads, "SCAN_SIZE", 10)
    engine = store.engine()
    put(engine, *["large"] * FLOOD, delay=100.0)
    put(engine, *[f"not due {number}" for number in range(30)], delay=3600.0)
    [middle] = put(engine, "small", delay=200.0)
    put(engine, *["large"] * 300, delay=250.0)
    [newest] = put(engine, "smallest", delay=300.0)
    store.advance(engine.name, 400)
    assert newest in leased_ids(engine, 2)
    assert middle in leased_ids(engine, 4)


@pytest.mark.stores(*SQL_STORES)
def test_an_empty_poll_does_not_query_each_tenant_that_is_at_its_limit(store):
    engine = store.engine(partition_limit=1)
    engine.enqueue([job(f"tenant {number % 400}") for number in range(800)], {})
    assert len(take(engine, 400)) == 400
    with CaptureQueriesContext(connections[store.alias]) as queries:
        assert take(engine) == []
    assert len(queries) <= 10


@pytest.mark.stores(slow=SQL_STORES)
def test_many_new_tenants_are_activated_just_before_their_turn(store):
    engine = store.engine()
    busy = put(engine, "busy", "busy")
    with transaction.atomic(using=store.alias):
        ids = [put(engine, f"tenant {number}")[0] for number in range(1000)]
    # Each chunk of 400 arrives when it is activated, so the second one ends the round.
    expected = [busy[0], *ids[:800], busy[1], *ids[800:]]
    leased = [one.id for _ in range(10) for one in take(engine, 10)]
    assert Partition.objects.using(store.alias).count() < 500
    assert leased + [one.id for one in drain(engine, batch=50)] == expected


@pytest.mark.stores(*SQL_STORES)
def test_a_lease_does_not_update_large_jobs_that_it_leaves_waiting(store):
    engine, payload = store.engine(), json.dumps({"args": ["x" * PREFETCH_BYTES], "kwargs": {}})
    first, *others = [put(engine, "large", payload=payload)[0] for _ in range(3)]
    waiting = Job.objects.using(store.alias).filter(id__in=others).order_by("id")
    before = list(waiting.values())
    assert leased_ids(engine, 1) == [first]
    assert list(waiting.values()) == before
    assert leased_ids(engine, 2) == others


@pytest.mark.stores(*SQL_STORES)
def test_new_tenants_are_not_inserted_or_updated_one_at_a_time(store):
    engine, rows = store.engine(), []

    def count(execute, sql, params, many, context):
        # SQLite has no round trips, so its executemany() counts as one statement.
        rows.append(len(params) if many and store.name != "sqlite" else 1)
        return execute(sql, params, many, context)

    with connections[store.alias].execute_wrapper(count):
        put(engine, *[f"tenant {number}" for number in range(100)])
        assert len(take(engine, 100)) == 100
    assert sum(rows) < 25
