"""Database connections that a worker's threads take turns using."""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Final

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.execution.connections.hooks import clean_up, lent_connections, prepare_thread
from vtrr_django.execution.connections.pools import create_unpooled

STALE_SECONDS: Final = 0.05


class SharedConnections:
    """One connection to each database. Each opens on its first use, outside any pool.

    Attributes:
        could_not_connect: Whether the last use began without a connection, and opened none.
    """

    def __init__(self) -> None:
        self._wrappers = create_unpooled()
        self._used_at = -math.inf
        self.could_not_connect = self._is_open = False
        for wrapper in self._wrappers.values():
            wrapper.inc_thread_sharing()

    @contextmanager
    def installed(self) -> Iterator[bool]:
        """Use these in place of the thread's own connections. Yield whether they need a check."""
        stale = time.monotonic() - self._used_at > STALE_SECONDS
        self._used_at = -math.inf  # They also need a check after an exception.
        own = _replace_connections(self._wrappers)
        try:
            with lent_connections():
                yield stale
            self._used_at = time.monotonic()
        finally:
            self._wrappers = _replace_connections(own)
            for wrapper in self._wrappers.values():
                if not wrapper.allow_thread_sharing:
                    wrapper.inc_thread_sharing()
                clean_up(wrapper)
            was_open = self._is_open
            self._is_open = any(one.connection is not None for one in self._wrappers.values())
            self.could_not_connect = not (was_open or self._is_open)

    def close(self) -> None:
        """Close the connections. No thread may be using them."""
        for wrapper in self._wrappers.values():
            wrapper.close()


class ConnectionTurns:
    """A context manager in which background threads use the same connections, one at a time."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._connections = SharedConnections()
        self._turn = ExitStack()
        self._is_closing = False

    def __enter__(self) -> None:
        prepare_thread()
        with ExitStack() as turn:
            turn.enter_context(self._lock)
            turn.enter_context(self._connections.installed())
            self._turn = turn.pop_all()

    def __exit__(self, *exc_info: object) -> None:
        self._turn.close()
        if self._is_closing:
            self.close()

    def close(self) -> None:
        """Close the connections now, or else after the current turn. The next one reconnects."""
        self._is_closing = True
        if self._lock.acquire(blocking=False):
            try:
                self._is_closing = False
                self._connections.close()
            finally:
                self._lock.release()


def _replace_connections(new: dict[str, BaseDatabaseWrapper]) -> dict[str, BaseDatabaseWrapper]:
    """Make ``new`` this thread's only connections, and return the previous ones."""
    previous = {wrapper.alias: wrapper for wrapper in connections.all(initialized_only=True)}
    for alias in previous.keys() - new.keys():
        del connections[alias]
    for alias, wrapper in new.items():
        connections[alias] = wrapper
    return previous
