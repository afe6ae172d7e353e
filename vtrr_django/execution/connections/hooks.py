"""Keep the connections of a worker's threads usable, and limit how many stay open.

With Django's default ``CONN_MAX_AGE = 0``, ``close_old_connections()`` would reconnect for every
job, which more than doubles the cost of a short one. A few threads keep their connections open
instead, and check them when a job first uses them. See ``tenant_sessions`` for a change of tenant.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final
from weakref import WeakSet

from django.core.cache import caches
from django.db import DatabaseError, connections
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

from vtrr_django.db import deadlines, failover, sessions
from vtrr_django.db.transactions import take_callbacks
from vtrr_django.domain.context import startup
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.exceptions import WorkerError
from vtrr_django.execution.connections import tenant_sessions
from vtrr_django.execution.connections.pools import (
    create_unpooled,
    pool_size,
    queue_for_pools,
    return_pooled_connections,
)
from vtrr_django.execution.connections.running_queries import cancel_query, end_queries, track_query
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.threads import StoreThread

MAX_KEEPING_THREADS: Final = 8
"""How many threads of a process keep their connections between jobs."""

in_worker_job: ContextVar[bool] = ContextVar("vtrr_in_worker_job", default=False)
"""Whether the current job's connections belong to a worker, and not to the job's caller."""


class _HookState(threading.local):
    borrowed = 0
    shares_sessions = False
    prepared = False
    has_connected = False  # Until then, jobs skip the slow lookup of their connections.
    last_job_at = 0.0


_thread = _HookState()
_keeping_threads: WeakSet[threading.Thread] = WeakSet()


@contextmanager
def borrowed_connections() -> Iterator[None]:
    """Keep the hooks away from the caller's connections and transaction during an eager job."""
    _thread.borrowed += 1
    try:
        yield
    finally:
        _thread.borrowed -= 1


@contextmanager
def lent_connections() -> Iterator[None]:
    """Let the hooks see connections that this thread only has during the block."""
    before, _thread.has_connected = _thread.has_connected, True
    try:
        yield
    finally:
        _thread.has_connected = before


@contextmanager
def callers_sessions() -> Iterator[None]:
    """If a session is already open, let the job in the block have it.

    The caller may have prepared it for that, such as with ``SET ROLE``, which a reset would undo.
    """
    before = _thread.shares_sessions
    _thread.shares_sessions = any(map(tenant_sessions.is_open, _own_connections()))
    try:
        yield
    finally:
        _thread.shares_sessions = before


@contextmanager
def sessions_of(tenant: str) -> Iterator[None]:
    """Give the code that runs just before or after a tenant's job the sessions of that job."""
    for connection in _own_connections():
        _reserve(connection, tenant)
    try:
        yield
    finally:
        for connection in _own_connections():
            tenant_sessions.record_use(connection, tenant)


def _reserve(connection: BaseDatabaseWrapper, tenant: str) -> None:
    if not (_thread.shares_sessions or connection.in_atomic_block):
        tenant_sessions.reserve_for(connection, tenant)


def _own_connections() -> Sequence[BaseDatabaseWrapper]:
    if _thread.borrowed or not _thread.has_connected:
        return ()
    return connections.all(initialized_only=True)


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
        """Make sure that the job gets a working connection without another tenant's state."""
        if _thread.borrowed:
            return
        in_worker_job.set(True)
        last_job_at, _thread.last_job_at = _thread.last_job_at, time.monotonic()
        if not last_job_at or _thread.has_connected:
            queue_for_pools()
        for connection in _own_connections():
            is_open = connection.connection is not None or tenant_sessions.is_set_aside(connection)
            if not is_open or connection.in_atomic_block:
                continue
            may_be_read_only = 0 < last_job_at < failover.last_expiry(connection.alias)
            if may_be_read_only or pool_size(connection) is not None:
                connection.close()
            else:
                _refresh(connection)
            if (job := CURRENT_JOB.get()) is not None:
                _reserve(connection, job.partition_key)

    def after_job(self) -> None:
        """Clean up the job's connections, and close those that this thread may not keep."""
        for connection in _own_connections():
            if (job := CURRENT_JOB.get()) is not None:
                tenant_sessions.record_use(connection, job.partition_key)
            clean_up(connection)
            if connection.connection is not None and not self._keeps(connection):
                connection.close()

    def _keeps(self, connection: BaseDatabaseWrapper) -> bool:
        if pool_size(connection) is not None:
            return False
        thread = threading.current_thread()
        if len(_keeping_threads) < MAX_KEEPING_THREADS:
            _keeping_threads.add(thread)
        return thread in _keeping_threads

    def before_store(self) -> None:
        """Replace connections that are broken or older than ``CONN_MAX_AGE``."""
        prepare_thread()
        thread = threading.current_thread()
        is_store_thread = isinstance(thread, StoreThread)
        ignores_age = isinstance(thread, StoreThread) and thread.needs_its_connections()
        for connection in _own_connections():
            if is_store_thread:
                connection.queries_log.clear()
            if connection.connection is None or connection.in_atomic_block:
                continue
            if ignores_age and not failover.is_expired(connection):
                _schedule_health_check(connection)
            else:
                _refresh(connection)

    def cancel_query(self, thread: int, *, spares_transaction: bool) -> None:
        """Start to cancel the query of a job's thread, which delays its soft time limit."""
        cancel_query(thread, spares_transaction=spares_transaction)

    def end_queries(self, thread: int) -> None:
        """Cancel the query of a job's thread for a forced stop, and refuse its later ones."""
        end_queries(thread)

    def thread_exit(self) -> None:
        """Close the thread's connections."""
        _keeping_threads.discard(threading.current_thread())
        connections.close_all()


def prepare_thread() -> None:
    """Set up this thread's context, caches and connections, once. Call this outside a job."""
    if _thread.prepared or _thread.borrowed:
        return
    _thread.prepared = True
    startup.inherit()
    _thread.has_connected |= bool(
        connections.all(initialized_only=True)
    )  # Before this was imported.
    create_caches()
    if isinstance(threading.current_thread(), StoreThread):
        return_pooled_connections()  # A log handler or another hook may have taken one.
        for alias, unpooled in create_unpooled().items():
            connections[alias] = unpooled
        _thread.has_connected = True  # It may use a connection that another thread opened.
    for connection in connections.all(initialized_only=True):
        _watch_connection(connection)


def _watch_connection(connection: BaseDatabaseWrapper) -> None:
    """Track queries, and detect a silent or read-only connection even if a job catches errors."""
    wrappers = connection.execute_wrappers
    if _thread.prepared and connection.vendor != "sqlite" and _expire_if_read_only not in wrappers:
        # execute_wrapper() removes the last one on exit.
        wrappers[:0] = _expire_if_read_only, track_query
        deadlines.watch_health_checks(connection)
    if _thread.prepared:
        sessions.remember(connection.connection)


def _on_connection_created(connection: BaseDatabaseWrapper, **_: Any) -> None:
    _thread.has_connected = True
    if _thread.prepared:
        tenant_sessions.record_connect(connection)
    _watch_connection(connection)


connection_created.connect(_on_connection_created)


def _expire_if_read_only(
    execute: Callable[..., Any], sql: str, params: Any, many: bool, context: dict[str, Any]
) -> Any:
    try:
        return execute(sql, params, many, context)
    except DatabaseError as error:
        if failover.is_read_only(error):
            failover.expire(context["connection"])
        raise


def create_caches() -> None:
    """Create the thread's caches outside a job's context, so their connections are reused."""
    for alias in caches:
        with suppress(Exception):  # Code that uses a broken cache gets the error then.
            caches[alias]


def clean_up(connection: BaseDatabaseWrapper) -> None:
    """Clear the query log, and handle an open transaction or a broken or read-only connection."""
    connection.queries_log.clear()
    if connection.connection is None:
        return
    if connection.in_atomic_block or not connection.get_autocommit():
        # The job left a transaction open. Closing rolls it back.
        connection.needs_rollback = False
        connection.in_atomic_block = False
        connection.savepoint_ids = []
        take_callbacks(connection)
        connection.close()
    elif failover.is_expired(connection):
        failover.discard(connection)
    elif connection.errors_occurred:
        _schedule_health_check(connection)


def _refresh(connection: BaseDatabaseWrapper) -> None:
    _schedule_health_check(connection)
    if connection.settings_dict["CONN_MAX_AGE"] != 0:
        connection.close_if_unusable_or_obsolete()


def _schedule_health_check(connection: BaseDatabaseWrapper) -> None:
    """Check a connection on its next use. Checking now could block on an unrelated database."""
    connection.errors_occurred = False
    connection.health_check_enabled = True
    connection.health_check_done = False
