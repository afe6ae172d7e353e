"""See and end what the server does for a connection that is in use, over a new connection."""

from __future__ import annotations

import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, Final, NamedTuple

from vtrr_django.db import sessions
from vtrr_django.db.failover import error_code

_GREETING_SECONDS: Final = 2
_SSL_REQUEST: Final = struct.pack("!ii", 8, 80877103)
_MYSQL_NO_ANSWER: Final = (2002, 2003, 2005, 2006, 2013)

# The columns are the session's id, whether it is the asking one, and the fields of Session. A
# server that is stuck sending a reply doesn't count as working, but a hidden state does.
_POSTGRESQL: Final = """
    SELECT pid, pid = pg_backend_pid(), wait_event_type IS DISTINCT FROM 'Client',
        wait_event_type = 'Lock', EXTRACT(EPOCH FROM clock_timestamp() - state_change)
    FROM pg_stat_activity WHERE datname = current_database() AND usename = session_user
"""
_MYSQL: Final = """
    SELECT id, id = CONNECTION_ID(),
        command <> 'Sleep' AND COALESCE(state, '') NOT IN ('Writing to net', 'Sending to client'),
        state LIKE 'Waiting for % lock', time
    FROM information_schema.processlist WHERE db = DATABASE()
"""


class Unreachable(Exception):
    """Nothing answers a new connection. A full server or a paused pooler does answer."""


class Session(NamedTuple):
    """A session as the server describes it. ``seconds`` is the age of its state, if known."""

    is_working: bool
    waits_for_lock: bool
    seconds: float | None


class Inspector:
    """Reads and ends other sessions.

    Attributes:
        is_pooled: Whether :meth:`read` has found a pooler, which invents its clients' ids.
    """

    def __init__(self, django: Any, cursor: Any) -> None:
        self._cursor, self._is_postgresql = cursor, django.vendor == "postgresql"
        self._id = sessions.session_id(django.connection)
        self.is_pooled = True

    def read(self) -> dict[int, Session]:
        """Return the database's other sessions, by id."""
        found = {}
        rows = self._query(_POSTGRESQL if self._is_postgresql else _MYSQL)
        for session, is_own, is_working, waits_for_lock, seconds in rows:
            if is_own:
                self.is_pooled = session != self._id
            else:
                age = None if seconds is None else float(seconds)
                found[session] = Session(bool(is_working), bool(waits_for_lock), age)
        return found

    def cancel(self, session: int) -> None:
        """Cancel a session's statement on MariaDB or MySQL, whose drivers cannot do that."""
        self._query(f"KILL QUERY {session:d}")

    def end(self, session: int) -> None:
        """End a session, so that it frees its locks and runs no statement that arrives late."""
        sql = "SELECT pg_terminate_backend({:d})" if self._is_postgresql else "KILL {:d}"
        self._query(sql.format(session))

    def _query(self, sql: str) -> list[Any]:
        cursor = self._cursor
        # After ALTER ROLE ... SET role, only the login itself can see its sessions.
        cursor.execute(f"SET LOCAL ROLE NONE; {sql}" if self._is_postgresql else sql)
        if self._is_postgresql and cursor.description is None:  # psycopg2 has skipped the SET.
            cursor.nextset()
        return list(cursor.fetchall())


@contextmanager
def inspect(original: Any, driver: Any) -> Iterator[Inspector]:
    """Connect like ``original``, which has ``driver``. Each step fails after a few seconds."""
    seconds = sessions.CONNECT_SECONDS // 2
    with closing(sessions.copy_without_pool(original)) as django:
        # connect() would also run the project's receivers.
        params = django.get_connection_params()
        try:
            django.connection = sessions.connect_with_timeout(django, params, seconds)
        except django.Database.OperationalError as error:
            if not _has_answered(original.vendor, driver, error):
                raise Unreachable from error
            raise
        sessions.remember(django.connection)
        timer = threading.Timer(seconds, hang_up, [django.connection])
        timer.daemon = True
        timer.start()
        try:
            django.set_autocommit(True)
            with closing(django.connection.cursor()) as cursor:
                yield Inspector(django, cursor)
        finally:
            timer.cancel()
            timer.join()


def _has_answered(vendor: str, driver: Any, error: Exception) -> bool:
    if vendor == "mysql":
        return error_code(error) not in _MYSQL_NO_ANSWER
    # PostgreSQL's drivers give no code for a failed login, so repeat its first step.
    with sessions.socket_of(driver) as borrowed:
        family, address = borrowed.family, borrowed.getpeername()
    with suppress(OSError), socket.socket(family) as new:
        new.settimeout(_GREETING_SECONDS)
        new.connect(address)
        new.sendall(_SSL_REQUEST)
        return bool(new.recv(1))
    return False


def hang_up(driver: Any) -> None:
    """Make the call that another thread has on a driver's connection fail."""
    with suppress(OSError), sessions.socket_of(driver) as borrowed:  # The server has closed it.
        borrowed.shutdown(socket.SHUT_RDWR)
