"""The interface through which a store reports new jobs to idle workers."""

from __future__ import annotations

from collections.abc import Collection
from typing import Protocol

NOTIFY_INTERVAL = 0.01
"""For this many seconds after a notification, a producer may skip further notifications."""


class Listener(Protocol):
    """A connection that watches some queues of one store. It is used by a single thread.

    Its notifications may be wrong or missing, so workers also poll.

    Attributes:
        interval: The longest time between calls to :meth:`read`, in seconds.
        throttled: Whether producers leave out notifications, as ``NOTIFY_INTERVAL`` describes.
    """

    interval: float
    throttled: bool

    def fileno(self) -> int | None:
        """Return a socket that becomes readable when :meth:`read` is due, if there is one."""

    def read(self) -> Collection[str]:
        """Return the names of the queues that may have new jobs, without waiting for any."""

    def close(self) -> None:
        """Close the connection."""
