"""Manage the database connections of workers and the HTTP server."""

from __future__ import annotations

from vtrr_django.connections.hooks import DjangoHooks, borrowed_connections
from vtrr_django.connections.pools import close_before_fork, pool_size
from vtrr_django.connections.web import (
    SERVER_CONN_MAX_AGE,
    PersistentConnections,
    outside_transactions,
)

__all__ = [
    "SERVER_CONN_MAX_AGE",
    "DjangoHooks",
    "PersistentConnections",
    "borrowed_connections",
    "close_before_fork",
    "outside_transactions",
    "pool_size",
]
