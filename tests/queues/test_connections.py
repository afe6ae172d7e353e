"""When workers check and return their database connections, and what a lost one costs."""

from __future__ import annotations

from typing import Any

import pytest
from django.db import OperationalError, connections, transaction

from tests.contract.stores import SQL_STORES
from tests.engine_calls import finish_and_lease
from tests.races.roles import Note
from vtrr_django.connections import DjangoHooks
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.execution.connections.pools import pool_size
from vtrr_django.signals import job_finished

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=None)


@pytest.mark.parametrize(
    ("pool", "size"), [(None, None), (False, None), (True, 4), ({"max_size": 9}, 9), ({}, None)]
)
def test_the_size_of_a_pool(pool, size):
    connection = connections["default"].copy()
    connection.settings_dict = connection.settings_dict | {"OPTIONS": {"pool": pool}}
    assert pool_size(connection) == size


@pytest.mark.parametrize(("size", "kept"), [(None, True), (4, False)])
def test_a_pooled_connection_goes_back_before_a_job_runs(store, monkeypatch, size, kept):
    connection = connections[store.databases[-1]]
    connection.ensure_connection()
    monkeypatch.setattr("vtrr_django.execution.connections.hooks.pool_size", lambda _: size)
    with transaction.atomic(using=connection.alias):
        DjangoHooks().before_job()
        assert not connection.closed_in_transaction, "it is whose the transaction is"
    DjangoHooks().before_job()
    assert (connection.connection is not None) == kept


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("max_age", [0, 600])
@pytest.mark.parametrize("hook", ["before_store", "after_job"])
def test_a_connection_is_only_checked_when_it_is_used(store, queue, monkeypatch, max_age, hook):
    """An earlier check could hang while the worker only needs another store."""
    connection = connections[store.alias]
    monkeypatch.setitem(connection.settings_dict, "CONN_MAX_AGE", max_age)
    connection.close()  # one that another test has opened would be too old
    queue.publish(Note())
    asked: list[bool] = []
    monkeypatch.setattr(connection, "is_usable", lambda: asked.append(True) or True)

    connection.errors_occurred = True
    getattr(DjangoHooks(), hook)()
    assert asked == []
    assert len(queue.lease()) == 1
    assert asked == [True]


@pytest.mark.stores(*SQL_STORES)
@pytest.mark.parametrize("n", [0, 2])
@pytest.mark.usefixtures("portable")
def test_a_connection_lost_after_the_commit_loses_neither_acks_nor_leases(
    store, make_queue, listen, caplog, n
):

    def lose(execute: Any, sql: str, params: Any, many: bool, context: Any) -> Any:
        after_commit = not connections[store.alias].in_atomic_block
        if "SELECT partition_key, at_limit " in sql and after_commit:
            raise OperationalError("the connection is gone")
        return execute(sql, params, many, context)

    queue = make_queue(PARTITION_LIMIT=1)
    for key in ("a", "b", "c", "d", "a"):
        queue.publish(Note(), partition_key=key)
    first = queue.lease(2)
    acks = [Outcome(kind=OutcomeKind.ACK, job_id=one.id, token=one.token) for one in first]
    finished = listen(job_finished, queue)
    caplog.clear()
    with connections[store.alias].execute_wrapper(lose):
        done, leased = finish_and_lease(queue.source, acks, n, worker_id="w")
    assert done == [True, True]
    assert len(leased) == n
    assert [call.kwargs["job_id"] for call in finished.call_args_list] == [one.id for one in first]
    [told] = [one for one in caplog.records if one.name == "vtrr_django.queue"]
    assert "the connection is gone" in told.getMessage()
    # What was not done, a reclaim does: the place that the end of the job of "a" left.
    queue.reclaim()
    assert {one.partition_key for one in queue.lease(3)} | {
        one.partition_key for one in leased
    } == {"a", "c", "d"}
