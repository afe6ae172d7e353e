"""Manage the database connections of workers and the HTTP server.

With Django's default ``CONN_MAX_AGE = 0``, ``close_old_connections()`` would reconnect for every
job, which more than doubles the cost of a short one. Workers keep their connections open instead,
and check them after an idle period.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, Final, TypeVar

from django.core.cache import caches
from django.db import DatabaseError, connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from vtrr_django.engines.sql import failover
from vtrr_django.exceptions import WorkerError
from vtrr_django.execution.hooks import NoHooks

SERVER_CONN_MAX_AGE: Final = 60
"""The HTTP server's default ``CONN_MAX_AGE``."""

View = TypeVar("View", bound=Callable[..., Any])


def outside_transactions(view: View) -> View:
    """Exempt a view from ``ATOMIC_REQUESTS`` on every database.

    Queues manage their own transactions, and the view must work while a database is unavailable.
    """
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


class _ThreadState(threading.local):
    borrowed = 0
    prepared = False


_thread = _ThreadState()


@contextmanager
def borrowed_connections() -> Iterator[None]:
    """Keep the hooks away from the caller's connections and transaction during an eager job."""
    _thread.borrowed += 1
    try:
        yield
    finally:
        _thread.borrowed -= 1


def _own_connections() -> Sequence[BaseDatabaseWrapper]:
    return () if _thread.borrowed else connections.all(initialized_only=True)


class DjangoHooks(NoHooks):
    """Worker hooks that keep Django's database connections usable."""

    def before_run(self) -> None:
        """Raise WorkerError inside a transaction, which the worker's threads could not see."""
        for connection in connections.all(initialized_only=True):
            if connection.in_atomic_block:
                raise WorkerError(
                    "Cannot start a worker inside a transaction on database "
                    f"{connection.alias!r}, because its threads would not see uncommitted jobs. "
                    "In a TestCase, call vtrr_django.testing.run_jobs(queue), or use "
                    "TransactionTestCase."
                )

    def before_job(self) -> None:
        """Return pooled connections, because lease renewals need one during a long job."""
        for connection in _own_connections():
            if connection.connection is None or connection.in_atomic_block:
                continue
            if pool_size(connection) is not None:
                connection.close()

    def after_job(self) -> None:
        """Clean up an open transaction, or a broken or read-only connection."""
        for connection in _own_connections():
            if connection.connection is not None:
                _clean_up(connection)

    def before_store(self) -> None:
        """Replace connections that are broken or older than ``CONN_MAX_AGE``."""
        if not (_thread.prepared or _thread.borrowed):
            _thread.prepared = True
            _create_caches()
            for connection in _own_connections():
                _watch_for_failover(connection)
        for connection in _own_connections():
            if connection.connection is None or connection.in_atomic_block:
                continue
            _schedule_health_check(connection)
            if connection.settings_dict["CONN_MAX_AGE"] != 0:
                connection.close_if_unusable_or_obsolete()

    def thread_exit(self) -> None:
        """Close the thread's connections."""
        connections.close_all()


def _watch_for_failover(connection: BaseDatabaseWrapper, **_: Any) -> None:
    """Detect read-only errors in a job's own queries, even if the job catches them."""
    wrappers = connection.execute_wrappers
    if _thread.prepared and connection.vendor != "sqlite" and _expire_if_read_only not in wrappers:
        wrappers.insert(0, _expire_if_read_only)  # execute_wrapper() removes the last one on exit.


connection_created.connect(_watch_for_failover)


def _expire_if_read_only(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    try:
        return execute(sql, params, many, context)
    except DatabaseError as error:
        if failover.is_read_only(error):
            failover.expire(context["connection"])
        raise


def _create_caches() -> None:
    """Create the thread's caches outside a job's context, so their connections are reused."""
    for alias in caches:
        with suppress(Exception):  # Code that uses a broken cache gets the error then.
            caches[alias]


class PersistentConnections:
    """Keeps the HTTP server's connections open between requests, with health checks."""

    def __init__(self) -> None:
        self._known: set[BaseDatabaseWrapper] = set()

    def begin(self) -> None:
        """Enable persistence, unless a ``CONN_MAX_AGE`` or a pool is configured.

        Call this before any connection is opened.
        """
        for settings in connections.settings.values():
            if settings["CONN_MAX_AGE"] == 0 and not settings["OPTIONS"].get("pool"):
                settings |= {"CONN_MAX_AGE": SERVER_CONN_MAX_AGE, "CONN_HEALTH_CHECKS": True}
        connection_created.connect(self._track)

    def _track(self, connection: BaseDatabaseWrapper, **_: Any) -> None:
        self._known.add(connection)  # Reconnecting reuses the same wrapper.

    def close(self) -> None:
        """Close all connections after their threads have exited."""
        for connection in self._known:
            connection.inc_thread_sharing()
            connection.close()


def close_before_fork() -> None:
    """Close the connections and pools that child processes would otherwise share."""
    connections.close_all()
    caches.close_all()
    for connection in connections.all(initialized_only=True):
        if pool_size(connection) is not None:
            connection.close_pool()  # type: ignore[attr-defined]


def pool_size(connection: BaseDatabaseWrapper) -> int | None:
    """Return the maximum size of a psycopg connection pool, or None if there is no pool."""
    pool = connection.settings_dict.get("OPTIONS", {}).get("pool")
    if not pool:
        return None
    options = pool if isinstance(pool, dict) else {}
    min_size = int(options.get("min_size", 4))
    max_size = options.get("max_size")
    return min_size if max_size is None else int(max_size)


def _clean_up(connection: BaseDatabaseWrapper) -> None:
    if connection.in_atomic_block or not connection.get_autocommit():
        # The job left a transaction open. Closing rolls it back.
        connection.needs_rollback = False
        connection.in_atomic_block = False
        connection.savepoint_ids = []
        connection.run_on_commit = []
        connection.close()
    elif failover.is_expired(connection):
        failover.discard(connection)
    elif connection.errors_occurred:
        _schedule_health_check(connection)


def _schedule_health_check(connection: BaseDatabaseWrapper) -> None:
    """Check a connection on its next use. Checking now could block on an unrelated database."""
    connection.errors_occurred = False
    connection.health_check_enabled = True
    connection.health_check_done = False
