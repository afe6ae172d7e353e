"""Persistent database connections in ``vtrr_serve``."""

from __future__ import annotations

import signal
from contextlib import closing
from http.client import HTTPConnection

import pytest
from django.db import connections

from tests.api.server import (
    JSON,
    ask,
)
from tests.api.signing import SECRET, encoded, headers
from tests.races.faults import database_server
from tests.races.waiting import until
from vtrr_django.execution.connections.web import SERVER_CONN_MAX_AGE, PersistentConnections

CLAIM = encoded({"worker_id": "w", "limit": 1})


@pytest.fixture
def start(serve, store, monkeypatch):
    """Start a server of one queue in the store, whose nonces are there too."""
    monkeypatch.setenv("VTRR_TEST_ROUTERS", "vtrr_django.routers.VTRRRouter")
    vtrr = {"SECRET": SECRET, "QUEUES": {"default": store.settings()}}
    return lambda *arguments: serve(*arguments, vtrr=vtrr)


def claimed(connection: HTTPConnection):
    signed = headers("POST", "/default/claim", body=CLAIM)
    return ask(connection, "POST", "/default/claim", CLAIM, signed | JSON)


def opened(server):
    """Return the alias of each connection that the worker process has opened."""
    [pid] = server.worker_pids()
    return server.recorded(f"connections-{pid}")


SESSIONS = {
    "postgres": "SELECT pid FROM pg_stat_activity WHERE datname = current_database()",
    "mariadb": "SELECT id FROM information_schema.processlist WHERE db = DATABASE()",
}


def sessions(alias: str) -> set[int]:
    with connections[alias].cursor() as cursor:
        cursor.execute(SESSIONS[alias])
        return {row[0] for row in cursor.fetchall()}


@pytest.mark.extended
@pytest.mark.stores("postgres", slow=["sqlite", "mariadb"])
def test_a_thread_reuses_one_connection_and_closes_it_at_exit(start, store):
    server = start("--threads", "1")
    with closing(server.connection()) as connection:
        for _ in range(3):
            assert claimed(connection).status == 200
    assert opened(server) == [store.alias]
    # A connection that is left open causes a warning at exit.
    server.process.signal(signal.SIGTERM)
    ended = server.process.end()
    assert (ended.status, ended.err) == (0, "")


@pytest.mark.stores(slow=["postgres", "mariadb"])
def test_no_request_fails_after_a_database_restart(start, store):
    server = start("--threads", "1")
    with closing(server.connection()) as connection:
        assert claimed(connection).status == 200
        before = sessions(store.alias)
        with database_server(store.alias).away():
            # What is left is the one that looks.
            until(lambda: len(before & sessions(store.alias)) == 1, "the server's to be gone")
        assert [claimed(connection).status for _ in range(3)] == [200, 200, 200]
    assert opened(server) == [store.alias] * 2


# -- by themselves -----------------------------------------------------------------


@pytest.mark.parametrize(
    ("said", "age", "health"),
    [
        ({}, SERVER_CONN_MAX_AGE, True),
        ({"CONN_MAX_AGE": 5}, 5, False),
        ({"CONN_MAX_AGE": None}, None, False),
        ({"CONN_MAX_AGE": None, "CONN_HEALTH_CHECKS": True}, None, True),
        ({"OPTIONS": {"pool": True}}, 0, False),
        ({"OPTIONS": {"pool": {"min_size": 1}}}, 0, False),
    ],
)
def test_explicit_connection_settings_are_kept(monkeypatch, said, age, health):
    given = {"CONN_MAX_AGE": 0, "CONN_HEALTH_CHECKS": False, "OPTIONS": {}, **said}
    monkeypatch.setitem(connections.settings, "other", given)
    for alias in set(connections.settings) - {"other"}:
        monkeypatch.setitem(connections.settings, alias, {**given, "CONN_MAX_AGE": 1})
    PersistentConnections().begin()
    assert (given["CONN_MAX_AGE"], given["CONN_HEALTH_CHECKS"]) == (age, health)
