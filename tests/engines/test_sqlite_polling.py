"""Which enqueues poll SQLite's write lock."""

import pytest
from django.db import connections, transaction

from tests.clock import Clock
from tests.contract.jobs import put
from vtrr_django.db.sqlite_lock import TAKE_LOCK


@pytest.mark.stores("sqlite")
def test_only_the_first_enqueue_of_a_loop_outside_a_transaction(store, monkeypatch):
    monkeypatch.setattr("vtrr_django.engines.sql.enqueue.time", clock := Clock(1000))
    engine, connection = store.engine(), connections[store.alias]
    connection.ensure_connection()

    def polls():
        statements = []
        connection.connection.set_trace_callback(statements.append)
        put(engine, "acme")
        connection.connection.set_trace_callback(None)
        return statements.count(TAKE_LOCK)

    assert [polls(), polls()] == [1, 0]
    clock.sleep(1)
    with transaction.atomic(store.alias):
        assert polls() == 0
