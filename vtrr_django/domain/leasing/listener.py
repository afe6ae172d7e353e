"""The interface through which a store reports new jobs to idle workers."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

NOTIFY_INTERVAL = 0.01
"""For this many seconds after a notification, a producer may skip further notifications."""


class Listener(Protocol):
    """A connection that reports new jobs in some queues of one store, used by a single thread.

    Notifications may be wrong or missing, so workers also poll. Call :meth:`read` at least every
    ``interval`` seconds. If ``throttled``, producers skip some, as ``NOTIFY_INTERVAL`` describes.
    """

    interval: float
    throttled: bool

    def fileno(self) -> int | None:
        """Return a socket that becomes readable when :meth:`read` is due, if there is one."""

    def read(self) -> Collection[str]:
        """Return the names of the queues that may have new jobs, without waiting for any."""

    def close(self) -> None:
        """Close the connection."""
