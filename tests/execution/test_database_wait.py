"""Which errors make a Redis queue's worker check its database, and what that check finds."""

import pytest
from django.db import IntegrityError, OperationalError, connections
from django.test.utils import CaptureQueriesContext

from tests.db.test_failover import no_primary
from vtrr_django.exceptions import Retry
from vtrr_django.execution.database_wait import DatabaseWait, may_be_outage
from vtrr_django.models import StoreSighting

LOST = OperationalError("the connection is closed")


def caused_by(error, cause):
    error.__context__ = cause
    return error


@pytest.mark.parametrize(
    ("raised", "expected"),
    [
        (ExceptionGroup("uploads", [ValueError(), caused_by(KeyError(), LOST)]), True),
        (Retry(1, LOST), True),
        (Retry(1, ConnectionError()), False),
        (IntegrityError("duplicate key"), False),
        (OperationalError(1213, "Deadlock found"), False),
    ],
)
def test_errors_that_an_outage_may_have_caused(raised, expected):
    assert may_be_outage(raised) is expected


@pytest.mark.stores("postgres", "mariadb")
def test_a_database_that_a_failover_left_read_only_is_down(store):
    flags = []
    wait = DatabaseWait(store.alias, flags.append)
    with no_primary(store.alias):
        wait.after_error()
        wait.poll()
    assert "is read-only" in wait.problem
    wait.poll()
    assert (wait.is_down, flags) == (False, [True, False])
    with CaptureQueriesContext(connections[store.alias]) as queries:
        wait.poll()
    assert not queries.captured_queries


@pytest.mark.stores("postgres", "mariadb")
def test_a_missing_table_is_not_an_outage(store, monkeypatch):
    monkeypatch.setattr(StoreSighting._meta, "db_table", "not_migrated")
    wait = DatabaseWait(store.alias, pytest.fail)
    wait.after_error()
    assert not wait.is_down
