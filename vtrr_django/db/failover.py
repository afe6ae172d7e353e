"""Replace connections that became read-only in a database failover.

They pass Django's health checks, so Django would keep using them.
"""

from __future__ import annotations

import math
import time

from django.db.backends.base.base import BaseDatabaseWrapper

_POSTGRESQL_READ_ONLY = "25006"
# ER_OPTION_PREVENTS_STATEMENT, ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION, ER_READ_ONLY_MODE
_MYSQL_READ_ONLY = (1290, 1792, 1836)
_POSTGRESQL_DENIED, _MYSQL_DENIED = "42501", 1142

_EXPIRED = -math.inf

_last_expiries: dict[str, float] = {}


def error_code(error: Exception) -> object:
    """Return PostgreSQL's SQLSTATE, MySQL's error number, or otherwise the message."""
    cause = error.__cause__ or error
    first = next(iter(cause.args), None)
    if isinstance(first, int):  # PyMySQL also sets sqlstate, but most errors share "HY000".
        return first
    return getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None) or first


def is_read_only(error: Exception) -> bool:
    """Return whether a write was rejected because the server or the session is read-only."""
    return error_code(error) in (_POSTGRESQL_READ_ONLY, *_MYSQL_READ_ONLY)


def is_forbidden(error: Exception) -> bool:
    """Return whether a statement was rejected as a write, or for lack of a privilege."""
    return is_read_only(error) or error_code(error) in (_POSTGRESQL_DENIED, _MYSQL_DENIED)


def expire(connection: BaseDatabaseWrapper) -> None:
    """Close a connection when the current request or job ends, and replace those in its pool."""
    if is_expired(connection):
        return
    connection.close_at = _EXPIRED
    _last_expiries[connection.alias] = time.monotonic()
    drain(getattr(connection, "pool", None))


def drain(pool: object) -> None:
    """Replace all connections of a pool."""
    # psycopg-pool 3.3 added drain(). Older pools replace one discarded connection at a time.
    if method := getattr(pool, "drain", None):
        method()


def last_expiry(alias: str) -> float:
    """Return the ``time.monotonic()`` when a connection to this database last expired, or 0."""
    return _last_expiries.get(alias, 0.0)


def is_expired(connection: BaseDatabaseWrapper) -> bool:
    """Return whether :func:`expire` was called since the connection was opened."""
    return connection.close_at == _EXPIRED


def discard(connection: BaseDatabaseWrapper) -> None:
    """Close a connection now, so that the next query reconnects. No transaction may be open."""
    expire(connection)
    if connection.connection is not None and getattr(connection, "pool", None) is not None:
        connection.connection.close()  # Django would return it to the pool still open.
    connection.close()
