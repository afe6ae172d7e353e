"""Unique jobs in concurrent transactions."""

import threading
from contextlib import contextmanager, nullcontext

import pytest
from django.db import connections, transaction

from tests.queues.batches.helpers import Tasks, summary
from tests.races.threads import Background, together
from tests.races.waiting import WAIT_TIMEOUT
from vtrr_django import QuotaExceeded
from vtrr_django.db.transactions import take_callbacks
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.extended, pytest.mark.stores("postgres", "mariadb")]
both_kinds = pytest.mark.parametrize("kind", ["until_started", "until_finished"])


@contextmanager
def killed_after_the_commit(alias):
    """Commit a transaction, but run none of its callbacks."""
    with transaction.atomic(alias):
        yield
        take_callbacks(connections[alias])


@both_kinds
@pytest.mark.parametrize("other", ["atomic", "autocommit"])
@pytest.mark.parametrize("commits", [True, False])
def test_a_request_does_not_wait_for_an_open_import(store, tasks, kind, other, commits):
    queue, task = tasks.queue, tasks.work.using(partition_key="a", unique=kind, debounce=30)
    queue.cancel(task.enqueue())  # InnoDB locks more while it has a deleted key.

    def save():
        with transaction.atomic(store.alias) if other == "atomic" else nullcontext():
            return task.enqueue()

    with transaction.atomic(store.alias):
        [imported] = {task.enqueue() for _ in range(3)}
        saved = Background(save).result()
        transaction.set_rollback(not commits, store.alias)
    assert [job.id for job in queue.jobs("scheduled").jobs] == [saved]
    assert getattr(queue.find(imported), "id", None) == (saved if commits else None)


@both_kinds
def test_requests_in_opposite_orders_do_not_deadlock(store, tasks, kind):
    task, barrier = tasks.work.using(partition_key="a", unique=kind), threading.Barrier(2)

    def save(*names):
        with transaction.atomic(store.alias):
            for name in names:
                task.enqueue(name)
                barrier.wait(WAIT_TIMEOUT)

    together(lambda: save("x", "y"), lambda: save("y", "x"))
    run_jobs(tasks.queue)
    assert sorted(tasks.ran) == ["x", "y"]


@both_kinds
def test_a_request_commits_with_its_transaction_although_it_found_a_job(store, tasks, kind):
    task = tasks.work.using(partition_key="a", unique=kind)
    first = task.enqueue()
    with killed_after_the_commit(store.alias):
        assert task.enqueue() == first
        Background(lambda: run_jobs(tasks.queue)).result()
    run_jobs(tasks.queue)
    assert tasks.ran == ["ok", "ok"]


@both_kinds
@pytest.mark.parametrize("found", [True, False])
def test_a_worker_merges_the_drafts_that_killed_processes_left(store, tasks, kind, found):
    task = tasks.work.using(partition_key="a", unique=kind)
    ids = [task.enqueue()] if found else []
    for _ in range(3):
        with killed_after_the_commit(store.alias):
            ids.append(task.using(priority=1).enqueue())
    run_jobs(tasks.queue)
    assert (tasks.ran, tasks.queue.partitions()) == (["ok"], [])
    assert {tasks.queue.find(one).status for one in ids} == {"completed"}


def test_a_repeated_request_in_a_transaction_extends_the_expiry(store, tasks, clock):
    task = tasks.work.using(partition_key="a", unique="until_started")
    with transaction.atomic(store.alias):
        assert task.using(expires=10).enqueue() == task.enqueue() == task.using(expires=5).enqueue()
    clock.advance(60)
    run_jobs(tasks.queue)
    assert tasks.ran == ["ok"]


def test_manual_transactions_lose_no_request(store, tasks):
    task, connection = (
        tasks.work.using(partition_key="a", unique="until_started"),
        connections[store.alias],
    )
    connection.set_autocommit(False)
    try:
        first = task.enqueue()
        connection.commit()
        assert task.enqueue() == task.enqueue() == first
        Background(lambda: run_jobs(tasks.queue)).result()
        connection.commit()
        Background(lambda: run_jobs(tasks.queue)).result()
    finally:
        connection.set_autocommit(True)
    assert (tasks.ran, tasks.queue.partitions()) == (["ok", "ok"], [])


def test_concurrent_batches_share_a_job(store, tasks):
    queue, barrier = tasks.queue, threading.Barrier(2)

    def create():
        with transaction.atomic(store.alias):
            with queue.batch(then=tasks.then, partition_key="a") as batch:
                tasks.work.using(unique="until_finished").enqueue()
            barrier.wait(WAIT_TIMEOUT)
        return batch.id

    batches = together(create, create)
    run_jobs(queue)
    assert tasks.ran == ["ok"]
    assert sorted(tasks.calls, key=str) == [summary(one, completed=1) for one in sorted(batches)]


def test_a_backlog_limit_counts_a_repeated_request_once(store, make_queue):
    tasks = Tasks(make_queue(PARTITION_BACKLOG=2))
    task = tasks.work.using(partition_key="a", unique="until_started")
    task.enqueue("old")
    with transaction.atomic(store.alias):
        for name in ("old", "new", "old", "new"):
            task.enqueue(name)
        with pytest.raises(QuotaExceeded):
            task.enqueue("third")
    assert tasks.queue.depth().ready == 2


def test_cancelling_a_batch_in_a_transaction_does_not_block_its_running_member(store, tasks):
    queue = tasks.queue
    with queue.batch(partition_key="a") as batch:
        job_id = tasks.work.using(unique="until_finished").enqueue()
    [running] = queue.lease()
    with transaction.atomic(store.alias):
        queue.cancel_batch(batch.id)
        assert Background(lambda: queue.renew(running)).result()
    assert queue.find(job_id).stop_requested
