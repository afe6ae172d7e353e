"""The database connections of views and the HTTP server."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, TypeVar

from django.db import connections, transaction
from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.backends.signals import connection_created

SERVER_CONN_MAX_AGE: Final = 60
"""The HTTP server's default ``CONN_MAX_AGE``."""

View = TypeVar("View", bound=Callable[..., Any])


def outside_transactions(view: View) -> View:
    """Exempt a view from ``ATOMIC_REQUESTS`` on every database.

    Queues manage their own transactions, and the view must work while a database is unavailable.
    """
    for alias in connections:
        view = transaction.non_atomic_requests(using=alias)(view)
    return view


class PersistentConnections:
    """Keeps the HTTP server's connections open between requests, with health checks."""

    def __init__(self) -> None:
        self._known: set[BaseDatabaseWrapper] = set()

    def begin(self) -> None:
        """Enable persistence, unless a ``CONN_MAX_AGE`` or a pool is configured.

        Call this before any connection is opened.
        """
        for settings in connections.settings.values():
            if settings["CONN_MAX_AGE"] == 0 and not settings["OPTIONS"].get("pool"):
                settings |= {"CONN_MAX_AGE": SERVER_CONN_MAX_AGE, "CONN_HEALTH_CHECKS": True}
        connection_created.connect(self._track)

    def _track(self, connection: BaseDatabaseWrapper, **_: Any) -> None:
        self._known.add(connection)  # Reconnecting reuses the same wrapper.

    def close(self) -> None:
        """Close all connections after their threads have exited."""
        for connection in self._known:
            connection.inc_thread_sharing()
            connection.close()
