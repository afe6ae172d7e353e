"""Ask the server, over a new connection, what it is doing for a connection that is silent."""

from __future__ import annotations

import enum
import socket
import struct
import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from typing import Any, Final

from vtrr_django.db import sessions
from vtrr_django.db.failover import error_code

_GREETING_SECONDS: Final = 2
_SSL_REQUEST: Final = struct.pack("!ii", 8, 80877103)
_MYSQL_NO_ANSWER: Final = (2002, 2003, 2005, 2006, 2013)

# The columns are the session's id, whether it is the asking one, its Activity, the seconds in its
# current state, and whether its statement may be one of ours. Hidden values count as running.
_POSTGRESQL: Final = """
    SELECT pid, pid = pg_backend_pid(),
        CASE WHEN wait_event = 'ClientRead' THEN 'idle'
            WHEN wait_event = 'ClientWrite' THEN 'sending'
            WHEN wait_event_type = 'Lock' THEN 'locked' ELSE 'running' END,
        EXTRACT(EPOCH FROM clock_timestamp() - state_change),
        usename = session_user AND (state = 'disabled' OR query ~ 'vtrr_|^COMMIT')
    FROM pg_stat_activity WHERE datname = current_database()
"""
_MYSQL: Final = """
    SELECT id, id = CONNECTION_ID(),
        CASE WHEN command = 'Sleep' THEN 'idle'
            WHEN state IN ('Writing to net', 'Sending to client') THEN 'sending'
            WHEN state LIKE 'Waiting for % lock' THEN 'locked' ELSE 'running' END,
        time, info REGEXP 'vtrr|^COMMIT'
    FROM information_schema.processlist WHERE db = DATABASE()
"""


class SessionActivity(enum.Enum):
    """What the server is doing for a session."""

    IDLE = "idle"
    SENDING = "sending"
    LOCKED = "locked"
    RUNNING = "running"


@dataclass
class ServerSession:
    """A session as the server describes it. ``seconds`` is the age of its state, if known."""

    activity: SessionActivity
    seconds: float | None
    runs_our_sql: bool


class LoginFailed(Exception):
    """The new connection could not be opened."""


class Inspector:
    """Reads and ends other sessions.

    Attributes:
        is_pooled: Whether :meth:`read` has found a pooler, which invents its clients' ids.
    """

    def __init__(self, django: Any, cursor: Any) -> None:
        self._cursor, self._is_postgresql = cursor, django.vendor == "postgresql"
        self._id = sessions.session_id(django.connection)
        self.is_pooled = True

    def read(self) -> dict[int, ServerSession]:
        """Return the database's other sessions, by id."""
        found = {}
        rows = self._query(_POSTGRESQL if self._is_postgresql else _MYSQL)
        for session, is_own, activity, seconds, is_ours in rows:
            if is_own:
                self.is_pooled = session != self._id
            else:
                age = None if seconds is None else float(seconds)
                found[session] = ServerSession(SessionActivity(activity), age, bool(is_ours))
        return found

    def cancel(self, session: int) -> None:
        """Cancel a session's statement, which would keep waiting after its client has left."""
        sql = "SELECT pg_cancel_backend({:d})" if self._is_postgresql else "KILL QUERY {:d}"
        self._query(sql.format(session))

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
def inspect(original: Any, seconds: float) -> Iterator[Inspector]:
    """Connect like ``original``, or raise LoginFailed. Queries fail after ``seconds``."""
    with closing(sessions.copy_without_pool(original)) as django:
        try:  # connect() would also run the project's receivers.
            django.connection = sessions.connect_with_timeout(
                django, django.get_connection_params(), sessions.CONNECT_SECONDS // 2
            )
        except django.Database.OperationalError as error:
            raise LoginFailed from error
        sessions.remember(django.connection)
        timer = threading.Timer(seconds, _hang_up, [django.connection])
        timer.daemon = True
        timer.start()
        try:
            django.set_autocommit(True)
            with closing(django.connection.cursor()) as cursor:
                yield Inspector(django, cursor)
        finally:
            timer.cancel()
            timer.join()


def _hang_up(driver: Any) -> None:
    with suppress(OSError), sessions.socket_of(driver) as borrowed:  # The server has closed it.
        borrowed.shutdown(socket.SHUT_RDWR)


def is_unreachable(vendor: str, driver: Any, error: LoginFailed) -> bool:
    """Return whether nothing answers. A full server or a paused pooler can also fail a login."""
    if vendor == "mysql":
        return error_code(error) in _MYSQL_NO_ANSWER
    # PostgreSQL's drivers give no code for a failed login, so repeat its first step.
    with sessions.socket_of(driver) as borrowed:
        family, address = borrowed.family, borrowed.getpeername()
    with socket.socket(family) as new:
        new.settimeout(_GREETING_SECONDS)
        try:
            new.connect(address)
            new.sendall(_SSL_REQUEST)
            return not new.recv(1)
        except OSError:
            return True
