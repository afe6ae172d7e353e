"""Run queries and short transactions, with retries and lock timeouts."""

from __future__ import annotations

import contextlib
import math
import random
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextvars import ContextVar
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from typing import Any, Literal, TypeVar

from django.conf import settings
from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import (
    Error,
    IntegrityError,
    InterfaceError,
    InternalError,
    OperationalError,
    ProgrammingError,
)
from django.utils import timezone
from django.utils.connection import ConnectionDoesNotExist
from django.utils.functional import cached_property

from vtrr_django.db import sequences, sqlite_greenlets
from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.db.deadlines import NoReply, own_calls
from vtrr_django.db.dialect import Dialect, dialect_of
from vtrr_django.db.failover import discard, error_code, expire, is_read_only
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.sqlite_lock import TAKE_LOCK, has_outdated_read
from vtrr_django.db.timeouts import QUICK, Timeouts, begin, is_idle_timeout
from vtrr_django.domain.values import pluralize
from vtrr_django.exceptions import ConfigurationError, StoreUnavailable

T = TypeVar("T")

SHORT_TIMEOUT = 0.25
"""The lock timeout for work that can be postponed, and for a database known to be locked."""

MAX_ATTEMPTS = 8
_MAX_ATTEMPTS_IN_TRANSACTION = 3
_MAX_COLLISIONS = 3
_MIN_BACKOFF, _MAX_BACKOFF = 0.002, 0.25

_POSTGRESQL_CONTENTION = ("40001", "40P01", "55P03")
_MYSQL_CONTENTION = (1020, 1205, 1213)
_POSTGRESQL_NO_TABLE, _MYSQL_NO_TABLE = "42P01", 1146
_SQLITE_BUSY, _SQLITE_LOCKED = 5, 6

_NAIVE_EPOCH = datetime(1970, 1, 1)  # noqa: DTZ001 - SQLite stores times without a zone

_lock_timeout: ContextVar[float | None] = ContextVar("vtrr_lock_timeout", default=None)

_locked: set[str] = set()
"""The aliases of databases that timed out and have not been written to since."""

CONNECTORS: dict[str, Callable[[], None]] = {}
"""For aliases that are not in ``DATABASES``, the functions that give a thread its connection."""


class Conflict(Exception):
    """Rows changed between reading and writing them, so the transaction must be retried."""


class OutdatedRead(StoreUnavailable):
    """A SQLite connection can't write until its caller has finished reading. Another one could."""


def field_time(microseconds: int) -> datetime:
    """Convert microseconds since the epoch to a ``DateTimeField`` value, naive without USE_TZ."""
    value = from_microseconds(microseconds)
    if settings.USE_TZ:
        return value
    return timezone.make_naive(value, timezone.get_default_timezone())


class Store:
    """Access to one ``DATABASES`` alias through the calling thread's Django connection.

    The methods raise StoreUnavailable if the database is unreachable, not migrated, or still busy
    after all retries. They raise ConfigurationError if the alias doesn't exist.
    """

    def __init__(self, alias: str, timeouts: Timeouts = QUICK) -> None:
        self.alias = alias
        self._timeouts = timeouts

    @property
    def connection(self) -> BaseDatabaseWrapper:
        try:
            return connections[self.alias]
        except ConnectionDoesNotExist as error:
            if (connect := CONNECTORS.get(self.alias)) is not None:
                connect()
                return connections[self.alias]
            raise ConfigurationError(
                f"DATABASE must be an alias in DATABASES ({', '.join(connections)}), not "
                f"{self.alias!r}."
            ) from error

    @cached_property
    def dialect(self) -> Dialect:
        return dialect_of(self.connection)

    @property
    def in_transaction(self) -> bool:
        return in_transaction(self.connection)

    def lock_for_writing(self) -> None:
        """Take SQLite's write lock if the caller has a transaction open. Call this before reading.

        A transaction that has already read fails immediately instead of waiting for the lock.
        This also begins a manual transaction, where releasing a savepoint would otherwise commit.
        """
        connection = self.connection
        if connection.vendor != "sqlite" or not in_transaction(connection):
            return
        if sqlite_greenlets.is_green():
            sqlite_greenlets.yield_while_locked(connection)
        try:
            # The driver's connection keeps this out of assertNumQueries().
            with connection.wrap_database_errors:
                connection.connection.execute(TAKE_LOCK)
        except OperationalError as error:
            if not is_missing_table(error):  # The admin log's database may not have the table.
                raise

    def call(self, work: Callable[[Cursor], T]) -> T:
        """Call ``work`` with a cursor, retrying on contention. This starts no transaction."""
        connection = self.connection
        return self.with_retries(lambda: self._in_cursor(connection, work), connection)

    def read(self, sql: str, params: Sequence[Any] = ()) -> list[Row]:
        """Run one query without starting a transaction."""
        return self.call(lambda cursor: cursor.rows(sql, params))

    def write(self, sql: str, params: Sequence[Any] = ()) -> int:
        """Run one write without starting a transaction, and return the row count."""
        count = self.call(lambda cursor: cursor.run(sql, params))
        _locked.discard(self.alias)
        return count

    def transact(
        self,
        work: Callable[[Cursor], T],
        *,
        durable: bool = True,
        timeouts: Timeouts | None = None,
        has_waited: bool = False,
    ) -> T:
        """Call ``work`` in a transaction, and retry the whole transaction on contention.

        ``work`` must be safe to repeat. Pass ``durable=False`` if its writes can be recomputed, so
        that the commit doesn't have to wait for the disk. ``timeouts`` replaces the store's.
        If the caller ``has_waited`` for the same locks in vain, the first attempt waits only
        briefly. None of these applies inside the caller's transaction.
        """
        connection, limits = self.connection, timeouts or self._timeouts

        def attempt() -> T:
            nonlocal limits, has_waited
            own = limits._replace(lock=SHORT_TIMEOUT) if has_waited else limits
            has_waited = False
            connection.close_if_health_check_failed()
            connection.ensure_connection()
            if in_transaction(connection):
                self.lock_for_writing()
                with transaction.atomic(self.alias):
                    return self._in_cursor(connection, work)
            driver, began, committing = connection.connection, time.monotonic(), False
            try:
                with begin(connection, own, durable=durable):
                    result = self._in_cursor(connection, work, "store")
                    committing = True
            except NoReply:
                raise
            except Error as error:
                closed = connection.connection is not driver and not committing
                if is_idle_timeout(error) or (closed and time.monotonic() > began + limits.idle):
                    limits = limits._replace(idle=4 * limits.idle)  # This process is only slow.
                    raise Conflict("The server ended a transaction that took too long.") from error
                raise
            return result

        result = self.with_retries(attempt, connection)
        _locked.discard(self.alias)
        return result

    def now(self) -> int:
        """Return the database's time in microseconds since the epoch."""
        return self.call(lambda cursor: cursor.now())

    def adapt_time(self, microseconds: int) -> Any:
        """Return a time as a ``DateTimeField`` parameter of this database."""
        return self.connection.ops.adapt_datetimefield_value(field_time(microseconds))

    def time_adapter(self) -> Callable[[int], Any]:
        """Return a faster :meth:`adapt_time` for one chunk of jobs, which share most times."""
        connection = self.connection
        if self.dialect.serial and settings.USE_TZ and connection.timezone is UTC:
            return cache(lambda microseconds: str(_NAIVE_EPOCH + timedelta(0, 0, microseconds)))
        adapt = connection.ops.adapt_datetimefield_value
        return cache(lambda microseconds: adapt(field_time(microseconds)))

    def in_cursor(self, work: Callable[[Cursor], T]) -> T:
        """Run ``work`` with a cursor, in whatever transaction is open."""
        return self._in_cursor(self.connection, work)

    def _in_cursor(
        self,
        connection: BaseDatabaseWrapper,
        work: Callable[[Cursor], T],
        owner: Literal["store", "caller"] = "caller",
    ) -> T:
        with connection.cursor() as raw:
            cursor = Cursor(
                raw, connection, self.dialect, owner if in_transaction(connection) else None
            )
            result = work(cursor)
            cursor.restore_settings()  # After an error, the rollback does this.
            return result

    def with_retries(
        self, attempt: Callable[[], T], connection: BaseDatabaseWrapper | None = None
    ) -> T:
        """Retry ``attempt`` on contention, up to ``MAX_ATTEMPTS`` and the :func:`lock_timeout`."""
        connection = connection or self.connection  # Looking it up is slow.
        if in_transaction(connection):
            return self._retry_in_transaction(attempt)
        if connection.vendor == "sqlite":  # It has no network, and its sequences are never behind.
            return self._retry(attempt)
        with own_calls(connection):
            return self._retry(partial(self._with_valid_sequences, attempt))

    def _with_valid_sequences(self, attempt: Callable[[], T]) -> T:
        """Repeat ``attempt`` if it fails because a sequence is behind its table."""
        for _ in range(_MAX_COLLISIONS):
            try:
                return attempt()
            except (Conflict, IntegrityError) as error:
                if not sequences.is_collision(error):
                    raise
                problem = error
            sequences.advance(self.connection)
        raise StoreUnavailable(f"{sequences.advice(self.alias)} Error: {problem}") from problem

    def _retry(self, attempt: Callable[[], T]) -> T:
        pause, reconnected = _MIN_BACKOFF, False
        seconds = current_lock_timeout(self.alias)
        deadline = math.inf if seconds is None else time.monotonic() + seconds
        for tries_left in reversed(range(MAX_ATTEMPTS)):
            try:
                if seconds is None:
                    return attempt()
                with _busy_timeout(self.connection, deadline):
                    return attempt()
            except Conflict as error:
                problem: Exception = error
            except (OperationalError, InterfaceError, InternalError, ProgrammingError) as error:
                problem = error
                if is_read_only(error) and not reconnected:
                    # Nothing was written, and a new connection may reach the new primary.
                    discard(self.connection)
                    reconnected = True
                    continue
                self._raise_unless_contended(error)
            if time.monotonic() >= deadline:
                break
            if tries_left:
                time.sleep(pause * random.uniform(0.5, 1.5))  # noqa: S311 - spreads retries only
                pause = min(pause * 2, _MAX_BACKOFF)
        if seconds is not None and self.dialect.serial and seconds > SHORT_TIMEOUT:
            _locked.add(self.alias)
        raise StoreUnavailable(
            f"Database {self.alias!r} is still busy after "
            f"{pluralize(MAX_ATTEMPTS - tries_left, 'attempt')}: {problem}"
        ) from problem

    def _raise_unless_contended(self, error: Exception) -> None:
        """Raise an exception unless a retry could succeed."""
        if is_missing_table(error):
            raise StoreUnavailable(f"{_migrate_advice(self.alias)} Error: {error}") from error
        if is_read_only(error):
            discard(self.connection)
            raise StoreUnavailable(f"Database {self.alias!r} is read-only: {error}") from error
        if isinstance(error, InternalError | ProgrammingError):
            raise error
        if not is_contention(error):
            is_open = self.connection.connection is not None
            if is_open and (isinstance(error, NoReply) or not self.connection.is_usable()):
                discard(self.connection)
            raise StoreUnavailable(f"Database {self.alias!r} is unavailable: {error}") from error
        is_outdated = _sqlite_code(error) == sqlite3.SQLITE_BUSY_SNAPSHOT
        if is_outdated and has_outdated_read(self.connection.connection):
            raise OutdatedRead(
                f"Database {self.alias!r} is locked, because this thread is still reading it, as "
                "in a loop over QuerySet.iterator(). Loop over a list, or use atomic()."
            ) from error

    def _retry_in_transaction(self, attempt: Callable[[], T]) -> T:
        """Call ``attempt`` inside the caller's transaction, which only the caller can restart."""
        for _ in range(_MAX_ATTEMPTS_IN_TRANSACTION):
            try:
                return attempt()
            except Conflict as error:
                problem = error
                if sequences.is_collision(error):
                    sequences.advance_separately(self.connection)
            except IntegrityError as error:
                if sequences.is_collision(error):
                    error.add_note(sequences.advice(self.alias))
                    sequences.advance_separately(self.connection)
                raise
            except (InternalError, OperationalError, ProgrammingError) as error:
                if is_read_only(error):
                    expire(self.connection)
                elif is_missing_table(error) and "vtrr_django_" in str(error):
                    error.add_note(_migrate_advice(self.alias))
                raise
        raise StoreUnavailable(
            f"{problem} The current transaction cannot see that change because of its isolation "
            "level. Use a separate transaction or READ COMMITTED."
        ) from problem


def is_manual(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the caller has disabled autocommit. This never opens a connection."""
    if connection.in_atomic_block:
        return not connection.commit_on_exit
    return connection.connection is not None and not connection.autocommit


def in_transaction(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the caller decides when this connection's writes are committed."""
    return connection.in_atomic_block or is_manual(connection)


def in_test_case(connection: BaseDatabaseWrapper) -> bool:
    """Return whether the transaction is a ``TestCase``'s, which never commits."""
    return any(getattr(block, "_from_testcase", False) for block in connection.atomic_blocks)


@contextlib.contextmanager
def lock_timeout(seconds: float) -> Iterator[None]:
    """Make each statement or transaction in this context give up after ``seconds`` of contention.

    Workers can wait through all of a store's retries, but web requests cannot.
    """
    token = _lock_timeout.set(seconds)
    try:
        yield
    finally:
        _lock_timeout.reset(token)


def current_lock_timeout(alias: str) -> float | None:
    """Return the timeout set by :func:`lock_timeout`, if any.

    After one caller times out, later ones wait only briefly, so that they don't use up all threads.
    """
    seconds = _lock_timeout.get()
    return min(seconds, SHORT_TIMEOUT) if seconds is not None and alias in _locked else seconds


@contextlib.contextmanager
def _busy_timeout(connection: BaseDatabaseWrapper, deadline: float) -> Iterator[None]:
    """Limit SQLite's wait for its lock to a ``time.monotonic()`` deadline."""
    if connection.vendor != "sqlite":
        yield
        return
    connection.ensure_connection()
    raw = connection.connection
    before = raw.execute("PRAGMA busy_timeout").fetchone()[0]
    left = max(1, round((deadline - time.monotonic()) * 1000))
    raw.execute(f"PRAGMA busy_timeout = {min(left, before)}")
    try:
        yield
    finally:
        with contextlib.suppress(sqlite3.ProgrammingError):  # The connection was closed.
            raw.execute(f"PRAGMA busy_timeout = {before}")


def is_missing_table(error: Exception) -> bool:
    """Return whether a statement named a table that does not exist."""
    code = error_code(error)
    return code in (_POSTGRESQL_NO_TABLE, _MYSQL_NO_TABLE) or str(code).startswith("no such table")


def _migrate_advice(alias: str) -> str:
    return (
        f'Database {alias!r} is missing vtrr_django tables. Run "manage.py migrate --database '
        f'{alias}". If this error has stopped that command, run "migrate vtrr_django" first. See '
        '"Data migrations" in docs/reference/transactions.md.'
    )


def is_contention(error: Exception) -> bool:
    """Return whether trying the same transaction again may succeed."""
    if isinstance(error, StoreUnavailable) and isinstance(error.__cause__, Error):
        error = error.__cause__
    if (code := _sqlite_code(error)) is not None:
        return (code & 0xFF) in (_SQLITE_BUSY, _SQLITE_LOCKED)
    return error_code(error) in (*_POSTGRESQL_CONTENTION, *_MYSQL_CONTENTION)


def _sqlite_code(error: Exception) -> int | None:
    return getattr(error.__cause__ or error, "sqlite_errorcode", None)
