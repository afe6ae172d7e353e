"""Inspect or interrupt a connection that another thread is waiting on, whatever its driver."""

from __future__ import annotations

import enum
import os
import socket
import sys
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

CONNECT_SECONDS: Final = 10

# The last parameters are the range of seconds for which the statement may have been running.
_POSTGRESQL = (
    "SELECT CASE wait_event_type WHEN 'Lock' THEN 2 WHEN 'Client' THEN 1 ELSE 3 END "
    "FROM pg_stat_activity WHERE datname = current_database() AND state NOT LIKE 'idle%%' "
    "AND wait_event IS DISTINCT FROM 'ClientRead' AND CASE WHEN pg_backend_pid() = %s "
    "THEN pid = %s ELSE EXTRACT(EPOCH FROM now() - query_start) BETWEEN %s AND %s END"
)
_MYSQL = (
    "SELECT CASE WHEN state LIKE 'Waiting for %% lock' THEN 2 "
    "WHEN state IN ('Writing to net', 'Sending to client') THEN 1 ELSE 3 END "
    "FROM information_schema.processlist WHERE db = DATABASE() AND command <> 'Sleep' "
    "AND CASE WHEN CONNECTION_ID() = %s THEN id = %s ELSE time BETWEEN %s AND %s END"
)

# After a failover or behind a pooler, the id may be that of another session.
_END_POSTGRESQL = (
    "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE pg_backend_pid() = %s "
    "AND pid = %s AND datname = current_database() AND state LIKE 'idle in transaction%%' "
    "AND EXTRACT(EPOCH FROM now() - xact_start) >= %s"
)
_IDLE_MYSQL = (
    "SELECT 1 FROM information_schema.processlist WHERE CONNECTION_ID() = %s AND id = %s "
    "AND db = DATABASE() AND command = 'Sleep' AND time >= %s"
)

_TCP_COUNTERS = slice(120, 136)
"""The bytes acknowledged and received, in Linux's ``struct tcp_info``."""


class Activity(enum.IntEnum):
    """What the server is doing for a connection."""

    NOTHING = 0
    SENDING = 1
    LOCKED = 2
    RUNNING = 3


def copy_without_pool(django: Any) -> Any:
    """Return a new instance of the project's database backend, which may be a custom one."""
    options = {k: v for k, v in django.settings_dict["OPTIONS"].items() if k != "pool"}
    return type(django)(django.settings_dict | {"OPTIONS": options}, django.alias)


def connect_with_timeout(django: Any, params: dict[str, Any]) -> Any:
    """Call ``get_new_connection()``, with a default for ``connect_timeout``."""
    if django.vendor != "postgresql" or "PGCONNECT_TIMEOUT" not in os.environ:
        params = {"connect_timeout": CONNECT_SECONDS} | params
    connect = type(django).get_new_connection
    if django.Database.__name__ != "pymysql" or params.get("read_timeout"):
        return connect(django, params)
    # Its connect_timeout doesn't cover the handshake.
    driver = connect(django, params | {"read_timeout": params["connect_timeout"]})
    driver._read_timeout = None
    return driver


def remember(driver: Any) -> None:
    """Record what mysqlclient doesn't let other threads read while it is in use."""
    if hasattr(driver, "thread_id") and hasattr(driver, "fileno") and driver.open:
        driver.vtrr_session, driver.vtrr_descriptor = driver.thread_id(), driver.fileno()


def session_id(driver: Any) -> int:
    """Return the number that the server, or a pooler, gave a connection."""
    if hasattr(driver, "thread_id"):
        return int(getattr(driver, "vtrr_session", None) or driver.thread_id())
    return int(driver.info.backend_pid)


@contextmanager
def _new_cursor(django: Any) -> Iterator[Any]:
    with closing(django), django.wrap_database_errors:
        # connect() would also run the project's receivers, and assume a role that sees less.
        django.connection = django.get_new_connection(django.get_connection_params())
        django.set_autocommit(True)
        with closing(django.connection.cursor()) as cursor:
            yield cursor


def read_activity(django: Any, session: int, seconds: float) -> Activity:
    """Open ``django``, and look up a session whose statement was sent about ``seconds`` ago.

    A pooler invents the ids of its clients, so any statement of that age counts there.
    """
    with _new_cursor(django) as cursor:
        params = [session_id(django.connection), session, seconds - 2, seconds + 3]
        cursor.execute(_POSTGRESQL if django.vendor == "postgresql" else _MYSQL, params)
        return Activity(max((row[0] for row in cursor.fetchall()), default=0))


def cancel(django: Any, driver: Any) -> None:
    """Cancel the statement of ``driver``, which would keep waiting after its client has left."""
    if hasattr(driver, "cancel_safe"):
        driver.cancel_safe(timeout=CONNECT_SECONDS)
    elif django.vendor == "postgresql":
        driver.cancel()
    else:
        with _new_cursor(django) as cursor:
            cursor.execute("SELECT CONNECTION_ID()")
            if cursor.fetchone()[0] == session_id(django.connection):  # There is no pooler.
                cursor.execute(f"KILL QUERY {session_id(driver)}")


def end_abandoned(django: Any, session: int, seconds: float) -> None:
    """Open ``django``, and end a session that has been idle for ``seconds``, to free its locks."""
    with _new_cursor(django) as cursor:
        params = [session_id(django.connection), session, int(seconds)]
        if django.vendor == "postgresql":
            cursor.execute(_END_POSTGRESQL, params)
        elif cursor.execute(_IDLE_MYSQL, params):
            cursor.execute(f"KILL {session:d}")


@contextmanager
def socket_of(driver: Any) -> Iterator[socket.socket]:
    """Borrow a connection's socket."""
    owner = getattr(driver, "_sock", driver)  # PyMySQL has no fileno().
    descriptor = getattr(driver, "vtrr_descriptor", None) or owner.fileno()
    # Without this flag, socket.setdefaulttimeout() would change the driver's blocking mode.
    kind = socket.SOCK_STREAM | getattr(socket, "SOCK_NONBLOCK", 0)
    borrowed = socket.socket(type=kind, fileno=descriptor)
    try:
        yield borrowed
    finally:
        borrowed.detach()


def traffic(connection: socket.socket) -> bytes | None:
    """Return a value that changes whenever data is transferred, or None if that is unknown."""
    if sys.platform != "linux" or connection.family == socket.AF_UNIX:
        return None
    info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _TCP_COUNTERS.stop)
    return info[_TCP_COUNTERS] if any(info[_TCP_COUNTERS]) else None
