"""Open connections, and reach the socket of one that is in use, whatever its driver."""

from __future__ import annotations

import os
import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

CONNECT_SECONDS: Final = 10

_TCP_COUNTERS = slice(120, 136)
"""The bytes acknowledged and received, in Linux's ``struct tcp_info``."""


def copy_without_pool(django: Any) -> Any:
    """Return a new instance of the project's database backend, which may be a custom one."""
    options = {k: v for k, v in django.settings_dict["OPTIONS"].items() if k != "pool"}
    return type(django)(django.settings_dict | {"OPTIONS": options}, django.alias)


def connect_with_timeout(django: Any, params: dict[str, Any], seconds: int) -> Any:
    """Call ``get_new_connection()``, with a default for ``connect_timeout``."""
    if django.vendor != "postgresql" or "PGCONNECT_TIMEOUT" not in os.environ:
        params = {"connect_timeout": seconds} | params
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
