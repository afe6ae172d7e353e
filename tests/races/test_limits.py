"""Limits while several workers lease at once."""

from __future__ import annotations

from collections.abc import Callable

import pytest
from django.db import transaction

from tests.contract.jobs import take_prefetches
from tests.contract.stores import Store
from tests.races.breakpoints import wrap_step
from tests.races.roles import Note, enqueue_notes
from tests.races.threads import together
from vtrr_django import Queue
from vtrr_django.domain.job import LeasedJob

pytestmark = pytest.mark.extended

LIMIT = 3
LONG = 600.0


def test_concurrent_leases_respect_the_limit(store, make_queue):
    queue = make_queue(PARTITION_LIMIT=LIMIT)
    enqueue_notes(queue, "a", 30)
    for _ in range(3):
        batches = together(*[lambda: queue.lease(2)] * 4)
        jobs = [job for batch in batches for job in batch] + queue.lease(10)
        assert len(jobs) == LIMIT
        assert all(queue.ack(job) for job in jobs)


@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_concurrent_leases_respect_the_queues_limit(store, make_queue, cost):
    queue = make_queue(LIMIT=LIMIT, COST=cost)
    for key in "abcdefghijkl":
        enqueue_notes(queue, key, 5)
    for _ in range(6):
        jobs = [job for batch in together(*[lambda: queue.lease(2)] * 4) for job in batch]
        assert len(jobs) == LIMIT
        assert all(queue.ack(job) for job in jobs)


@pytest.mark.stores("postgres", "mariadb")
def test_a_lease_in_an_open_transaction_counts_against_the_queues_limit(store, make_queue):
    queue = make_queue(LIMIT=2)
    for key in "abcd":
        enqueue_notes(queue, key, 2)
    with transaction.atomic(store.alias):
        assert len(queue.lease()) == 1
        assert list(together(lambda: queue.lease(2))) == [[]]
    assert len(queue.lease(2)) == 1


def _lapse(queue: Queue, store: Store, job: LeasedJob) -> bool:
    store.advance(queue.name, LONG + 1)
    return True


ENDS: dict[str, Callable[[Queue, Store, LeasedJob], bool]] = {
    "ack": lambda queue, store, job: queue.ack(job),
    "fail": lambda queue, store, job: queue.fail(job, "why"),
    "retry": lambda queue, store, job: queue.retry(job, LONG),
    "snooze": lambda queue, store, job: queue.snooze(job, LONG),
    "release": lambda queue, store, job: queue.release(job),
    "lapse": _lapse,
}


@pytest.mark.stores("postgres", "redis", slow=["sqlite", "mariadb"])
@pytest.mark.parametrize("how", ENDS)
def test_a_freed_slot_is_used_while_other_tenants_keep_the_workers_busy(store, make_queue, how):
    queue = make_queue(LEASE_SECONDS=LONG)
    queue.set_partition("full", limit=1)
    ids = [queue.publish(Note(), partition_key="full") for _ in range(2)]
    (job,) = queue.lease()
    enqueue_notes(queue, "neighbour", 8)
    assert [one.partition_key for one in queue.lease(2)] == ["neighbour"] * 2
    assert ENDS[how](queue, store, job)
    assert {one.id for one in queue.lease(2)} & set(ids)


@pytest.mark.stores("postgres", "mariadb", "redis")
def test_concurrent_leases_neither_skip_a_tenant_nor_take_the_reserve(make_queue):
    queue = make_queue(COST="runtime", MAX_CONCURRENCY=5, RESERVE=1)
    for key in "ab":
        enqueue_notes(queue, key, 30)
    for _ in range(5):
        batches = together(*[lambda: take_prefetches(queue.engine, 1, capacity=5)] * 5)
        jobs = [job for batch in batches for job in batch]
        assert sorted(job.partition_key for job in jobs) == ["a", "a", "b", "b"]
        assert all(queue.ack(job, runtime=1.0) for job in jobs)


@pytest.mark.stores("postgres", "mariadb", "sqlite")
def test_a_tenant_that_arrives_while_another_is_created_gets_its_slot(make_queue, monkeypatch):
    queue = make_queue(COST="runtime")
    queue.publish(Note(0), partition_key="a")
    later = list("baa")

    def then_enqueue(refresh):
        def call(*args, **kwargs):
            refresh(*args, **kwargs)
            while later:
                queue.publish(Note(0), partition_key=later.pop(0))

        return call

    wrap_step(monkeypatch, queue, "refresh partitions", then_enqueue)
    assert sorted(job.partition_key for job in queue.lease(3)) == ["a", "a", "b"]
