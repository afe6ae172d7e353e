"""Begin transactions that the server ends if this process freezes or its connection is lost.

The settings are part of the statement that begins the transaction, so they cost no round trip. They
end with it, so they never affect the project's own transactions, and they work behind PgBouncer.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from contextlib import AbstractContextManager, closing, contextmanager, suppress
from typing import Any, Final, NamedTuple

from django.db import Error, transaction

from vtrr_django.db.failover import error_code
from vtrr_django.db.planner import execute_several

_POSTGRESQL_IDLE: Final = "25P03"
_POSTGRESQL_LOCKED, _MYSQL_LOCKED = "55P03", 1205
_MAX_IDLE: Final = 24 * 3600


class Timeouts(NamedTuple):
    """The limits of one transaction, in seconds.

    Attributes:
        idle: How long the server waits for this process before it closes the connection.
        lock: How long one statement waits for a lock, or None for the connection's own limit.
    """

    idle: int
    lock: float | None


QUICK: Final = Timeouts(idle=5, lock=2)
"""The default, because workers may be waiting for the transaction's locks."""


def for_leases(lease_seconds: float) -> Timeouts:
    """Return limits under which an abandoned transaction ends before other leases expire."""
    return QUICK._replace(idle=max(2, min(QUICK.idle, int(lease_seconds / 3))))


def slow(jobs: int = 0) -> Timeouts:
    """Return limits for a transaction that blocks no lease, and may use Redis or store ``jobs``."""
    return Timeouts(idle=30 + jobs // 1000, lock=8)


def is_lock_timeout(error: Exception) -> bool:
    """Return whether a statement exceeded ``Timeouts.lock``."""
    return error_code(error) in (_POSTGRESQL_LOCKED, _MYSQL_LOCKED)


def is_idle_timeout(error: Exception) -> bool:
    """Return whether PostgreSQL reported ``Timeouts.idle``. MariaDB only closes the connection."""
    return error_code(error) == _POSTGRESQL_IDLE


def begin(connection: Any, timeouts: Timeouts, *, durable: bool) -> AbstractContextManager[None]:
    """Return an outermost ``atomic()`` block for a connection that is in autocommit mode."""
    if connection.vendor == "postgresql":
        return _begin_postgresql(connection, timeouts, durable)
    if connection.vendor == "mysql":
        return _begin_mysql(connection, timeouts)
    return _begin_sqlite(connection)


def limit_rest(connection: Any, timeouts: Timeouts) -> None:
    """Apply limits to the rest of an outermost ``atomic()`` block."""
    if connection.vendor == "postgresql":
        _execute(connection, _postgresql_settings(timeouts))
    elif connection.vendor == "mysql":
        apply, restore = _mysql_settings(timeouts)
        _execute(connection, f"SET {apply}")
        _set_with_autocommit(connection, restore)


@contextmanager
def _begin_sqlite(connection: Any) -> Iterator[None]:
    """Take the write lock at BEGIN, whatever the settings.

    Otherwise a transaction that reads before it writes fails with "database is locked" instead of
    waiting for the lock.
    """
    before = getattr(connection, "transaction_mode", None)
    connection.transaction_mode = "IMMEDIATE"
    try:
        with transaction.atomic(using=connection.alias):
            yield
    finally:
        connection.transaction_mode = before


@contextmanager
def _begin_postgresql(connection: Any, timeouts: Timeouts, durable: bool) -> Iterator[None]:
    sql = f"BEGIN ISOLATION LEVEL READ COMMITTED; {_postgresql_settings(timeouts)}"
    with transaction.atomic(using=connection.alias):
        driver = connection.connection
        driver.autocommit = True  # It would send its own BEGIN.
        is_psycopg2 = not hasattr(driver, "pgconn")  # It only ends transactions that it began.
        try:
            _execute(connection, sql if durable else f"{sql}; SET LOCAL synchronous_commit TO off")
            yield
            if is_psycopg2:
                _execute(connection, "ROLLBACK" if connection.needs_rollback else "COMMIT")
        except BaseException:
            if is_psycopg2:
                with suppress(Error):  # The connection is lost, and atomic() will close it.
                    _execute(connection, "ROLLBACK")
            raise


def _postgresql_settings(timeouts: Timeouts) -> str:
    idle = f"'{min(timeouts.idle, _MAX_IDLE)}s'"
    lock = f"SET LOCAL lock_timeout TO '{timeouts.lock}s'; " if timeouts.lock else ""
    # A server that cannot send a large result is not idle. Other systems would log each attempt.
    return (
        f"{lock}SET LOCAL idle_in_transaction_session_timeout TO {idle}; "
        f"SELECT set_config('tcp_user_timeout', {idle}, true) WHERE strpos(version(), 'linux') > 0"
    )


@contextmanager
def _begin_mysql(connection: Any, timeouts: Timeouts) -> Iterator[None]:
    apply, restore = _mysql_settings(timeouts)
    if connection.isolation_level != "read committed":
        _execute(connection, "SET TRANSACTION ISOLATION LEVEL READ COMMITTED")
    _set_with_autocommit(connection, apply)
    with transaction.atomic(using=connection.alias):
        _set_with_autocommit(connection, restore)
        yield


def _mysql_settings(timeouts: Timeouts) -> tuple[str, str]:
    """Return the assignments that apply limits to the session, and those that remove them."""
    idle = min(timeouts.idle, _MAX_IDLE)
    values = {"wait_timeout": idle, "net_read_timeout": idle, "net_write_timeout": idle}
    if lock := math.ceil(timeouts.lock or 0):
        values |= {"innodb_lock_wait_timeout": lock, "lock_wait_timeout": lock}
    return (
        ", ".join(f"@vtrr_{name} = @@{name}, {name} = {value}" for name, value in values.items()),
        ", ".join(f"{name} = @vtrr_{name}" for name in values),
    )


def _set_with_autocommit(connection: Any, assignments: str) -> None:
    """Add assignments to the next ``SET autocommit``, which begins or follows a transaction."""
    driver = connection.connection

    def set_autocommit(autocommit: bool) -> None:
        del connection._set_autocommit
        if connection.connection is driver:  # Otherwise, this is a new session.
            _execute(connection, f"SET autocommit = {autocommit:d}, {assignments}")
        connection._set_autocommit(autocommit)  # The drivers send nothing if it is unchanged.

    connection._set_autocommit = set_autocommit


def _execute(connection: Any, sql: str) -> None:
    # The driver's cursor keeps this out of assertNumQueries().
    with connection.wrap_database_errors, closing(connection.connection.cursor()) as cursor:
        if connection.vendor == "postgresql":
            execute_several(connection, cursor, sql)
        else:
            cursor.execute(sql)
