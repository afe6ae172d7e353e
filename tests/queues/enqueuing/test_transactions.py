"""Queue operations in manual transactions, and in SQLite transactions that have no lock yet."""

import sqlite3
import threading
from contextlib import closing, contextmanager
from unittest import mock

import pytest
from django.db import connection, connections, transaction
from django.db.transaction import TransactionManagementError

from tests.contract.stores import SQL_STORES
from vtrr_django import DuplicateJobError, Queue
from vtrr_django.models import Partition
from vtrr_django.signals import job_enqueued


def enqueue(queue, count=1, **options):
    return queue.put_all([{"task": "task", "partition_key": "a", **options}] * count)


def operations(queue):
    """Fill the queue, and return a call for each kind of write."""
    failed, _, waiting = enqueue(queue, 3)
    first, running = queue.lease(2)
    queue.fail(first, "reason")
    queue.archive()
    enqueue(queue, partition_key="paused")
    queue.pause("paused")
    return {
        "enqueue": lambda: enqueue(queue),
        "bulk": lambda: enqueue(queue, 2),
        "msg_id": lambda: enqueue(queue, msg_id="m"),
        "lease": queue.lease,
        "renew": lambda: queue.renew(running),
        "ack": lambda: queue.ack(running),
        "retry": lambda: queue.retry(running, 1),
        "reclaim": queue.reclaim_and_dispatch,
        "pause": lambda: queue.pause("a"),
        "resume": lambda: queue.resume("paused"),
        "set_partition": lambda: queue.set_partition("a", limit=5),
        "cancel": lambda: queue.cancel(waiting),
        "purge": queue.purge,
        "copy": lambda: queue.copy(failed),
        "requeue": lambda: queue.requeue(partition_key="a"),
        "discard": lambda: queue.discard(failed),
        "prune": queue.prune,
        "measure": queue.measure,
    }


@contextmanager
def manual_transaction(alias="default", end=transaction.rollback):
    transaction.set_autocommit(False, alias)
    try:
        yield
    finally:
        end(alias)
        transaction.set_autocommit(True, alias)


@pytest.fixture
def dispatcher(monkeypatch):
    monkeypatch.setattr(Queue, "dispatcher", mock.Mock())
    return Queue.dispatcher


@pytest.mark.stores(*SQL_STORES)
def test_a_manual_rollback_undoes_every_operation(store, make_queue, dispatcher):
    queue = make_queue()
    calls = operations(queue)
    dispatcher.reset_mock()

    def state():
        tenants = Partition.objects.using(store.alias).order_by("id").values()
        return store.live(queue.name), store.history(queue.name), list(tenants)

    before = state()
    for name, call in calls.items():
        with manual_transaction(store.alias):
            call()
        assert state() == before, name
    assert dispatcher.mock_calls == []


@pytest.mark.stores(*SQL_STORES)
def test_triggers_and_signals_follow_a_manual_commit(store, make_queue, dispatcher, listen):
    queue = make_queue()
    enqueued = listen(job_enqueued, queue)
    with manual_transaction(store.alias, transaction.commit):
        ids = enqueue(queue, 2)
        with pytest.raises(DuplicateJobError):
            enqueue(queue, id=ids[0], args=["different"])
        ids += enqueue(queue)
        assert enqueued.mock_calls == dispatcher.mock_calls == []
    announced = [job_id for call in enqueued.mock_calls for job_id in call.kwargs["ids"]]
    assert announced == [job.id for job in queue.lease(5)] == ids
    assert dispatcher.mock_calls == [mock.call.dispatch(3)]


@pytest.mark.stores("postgres", "redis")
def test_a_queue_that_cannot_join_a_manual_transaction_stores_nothing(store, make_queue):
    queue = make_queue()

    @queue.task
    def work(self): ...

    with manual_transaction(end=transaction.commit):
        with pytest.raises(TransactionManagementError, match="on_commit=False"):
            work.enqueue(partition_key="a")
        with pytest.raises(TransactionManagementError), transaction.atomic():
            work.enqueue(partition_key="a")
        immediate = work.enqueue(partition_key="a", on_commit=False)
    assert list(store.live(queue.name)) == [immediate]


@pytest.mark.stores("postgres")
def test_a_project_without_autocommit_enqueues_immediately(store, make_queue, monkeypatch):
    queue = make_queue()
    with manual_transaction(), monkeypatch.context() as patch:
        patch.setitem(connection.settings_dict, "AUTOCOMMIT", False)
        assert enqueue(queue) == list(store.live(queue.name))


@pytest.mark.stores("redis")
def test_a_manual_rollback_loses_no_redis_history(store, make_queue):
    queue = make_queue()
    enqueue(queue)
    queue.fail(queue.lease()[0], "reason")
    with manual_transaction():
        Partition.objects.update(paused=False)  # SQLite begins the transaction at a write.
        queue.stats()
    assert queue.stats()["failed"] == 1


@pytest.mark.stores("sqlite", "redis")
def test_sqlite_takes_the_write_lock_before_reading(store, make_queue, monkeypatch):
    """A transaction that has read can't wait for the lock, and fails if another one has written."""
    queue = make_queue(SHARES=lambda key: 1 + Partition.objects.count(), PARTITION_BACKLOG=100)
    calls = operations(queue)
    if not store.joins:
        calls = {name: calls[name] for name in ("requeue", "discard", "prune", "measure")}
    monkeypatch.setattr(connections["default"], "transaction_mode", None)
    unlocked = set()

    def check_lock(execute, sql, *args):
        if sql.startswith("SELECT"):
            try:
                other.executescript("BEGIN IMMEDIATE; ROLLBACK")
            except sqlite3.OperationalError:
                return execute(sql, *args)
            unlocked.add(name)
        return execute(sql, *args)

    with closing(sqlite3.connect(connection.settings_dict["NAME"], timeout=0)) as other:
        for name in calls:
            with transaction.atomic(), connection.execute_wrapper(check_lock):
                calls[name]()
                transaction.set_rollback(True)
    assert unlocked == set()


@pytest.mark.stores("sqlite")
def test_an_enqueue_with_a_msg_id_waits_for_sqlite(store, make_queue, monkeypatch):
    queue = make_queue()
    connection.ensure_connection()
    monkeypatch.setattr(connections["default"], "transaction_mode", None)
    other = sqlite3.connect(connection.settings_dict["NAME"], check_same_thread=False)
    other.execute("BEGIN IMMEDIATE")
    threading.Timer(0.1, other.close).start()
    with transaction.atomic():
        ids = enqueue(queue, msg_id="m")
    assert list(store.live(queue.name)) == ids
