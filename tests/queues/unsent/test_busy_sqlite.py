"""Another process's writes to a SQLite database don't cost a job its record or its key."""

import sqlite3
from contextlib import closing, contextmanager

import pytest
from django.contrib.auth.models import Group
from django.db import connection

from tests.queues.unsent.helpers import drain, flush, once, put, ready, records, recover
from vtrr_django import StoreUnavailable
from vtrr_django.db import store
from vtrr_django.engines.redis import outbox
from vtrr_django.queues.enqueuing.unsent import saving

pytestmark = once


@pytest.fixture
def other(monkeypatch):
    """Another process's connection."""
    monkeypatch.setattr(store, "_locked", set())
    with closing(sqlite3.connect(connection.settings_dict["NAME"], isolation_level=None)) as other:
        yield other


@contextmanager
def in_iterator(other):
    """Keep a read open, which the other process's write then makes outdated."""
    Group.objects.bulk_create(Group(name=name) for name in "abc")
    with closing(Group.objects.iterator(chunk_size=1)) as rows:
        next(rows)
        other.execute(f"INSERT INTO {Group._meta.db_table} (name) VALUES ('new')")
        yield
        assert [row.name for row in rows] == ["b", "c"]


@pytest.mark.parametrize("options", [{}, {"msg_id": "k"}, {"lock": "x"}])
def test_a_job_that_is_enqueued_in_an_iterator_survives_a_flush(
    queue, server, clock, other, options
):
    with in_iterator(other):
        put(queue, "A", **options)
    assert records() == 1
    flush(server)
    recover(queue, clock)
    assert drain(queue) == ["A"]


def test_a_repeated_msg_id_is_recognized_in_an_iterator(queue, other):
    with in_iterator(other):
        assert put(queue, "A", msg_id="k") == put(queue, "B", msg_id="k")
    assert ready(queue) == ["A"]


def test_a_write_that_needs_the_same_connection_names_the_iterator(configure, other):
    queue = configure(ENGINE="orm")
    with in_iterator(other), pytest.raises(StoreUnavailable, match=r"QuerySet\.iterator\(\)"):
        put(queue, "A")
    assert ready(queue) == []


def test_a_transaction_whose_own_read_became_outdated_is_retried(other):
    attempts = []

    def attempt():
        with connection.cursor() as cursor:
            cursor.execute("BEGIN DEFERRED")
            try:
                attempts.append(Group.objects.count())
                if len(attempts) == 1:
                    other.execute(f"INSERT INTO {Group._meta.db_table} (name) VALUES ('new')")
                Group.objects.create(name="ours")
            finally:
                cursor.execute("COMMIT")

    store.Store("default").with_retries(attempt)
    assert (attempts, Group.objects.count()) == ([0, 1], 2)


@pytest.mark.parametrize("key", ["id", "msg_id"])
def test_a_finished_jobs_key_is_recognized_while_the_database_is_locked(
    queue, other, monkeypatch, key
):
    monkeypatch.setattr(outbox, "ID_RETENTION_SECONDS", 0.0)
    monkeypatch.setattr(saving, "_LOCK_SECONDS", 0.05)
    first = put(queue, "A", **{key: "k"})
    drain(queue)
    queue.prune()
    other.execute("BEGIN IMMEDIATE")
    assert put(queue, "A", **{key: "k"}) == first
    other.execute("ROLLBACK")
    assert ready(queue) == []
