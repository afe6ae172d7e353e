"""Support for the ``pool`` option. Jobs take turns using a pool, and the worker bypasses it."""

from __future__ import annotations

import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final

from django.core.cache import caches
from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db import deadlines, failover
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.forks import at_fork

RECHECK_SECONDS: Final = 1.0
"""How often a waiting job wakes up, which also lets a soft time limit interrupt it."""


def pool_size(connection: BaseDatabaseWrapper) -> int | None:
    """Return the maximum size of a psycopg connection pool, or None if there is no pool."""
    pool = connection.settings_dict.get("OPTIONS", {}).get("pool")
    if not pool:
        return None
    options = pool if isinstance(pool, dict) else {}
    min_size = int(options.get("min_size", 4))
    max_size = options.get("max_size")
    return min_size if max_size is None else int(max_size)


def close_before_fork() -> None:
    """Close the connections and pools that child processes would otherwise share."""
    connections.close_all()
    caches.close_all()
    for connection in connections.all(initialized_only=True):
        if pool_size(connection) is not None:
            connection.close_pool()  # type: ignore[attr-defined]


def return_pooled_connections() -> None:
    """Return this thread's connections to their pools, unless they are in a transaction."""
    for connection in connections.all(initialized_only=True):
        if pool_size(connection) is not None and not connection.in_atomic_block:
            connection.close()


def _pooled_aliases() -> list[str]:
    return [
        alias
        for alias, settings in connections.settings.items()
        if settings.get("OPTIONS", {}).get("pool")
    ]


def create_unpooled() -> dict[str, BaseDatabaseWrapper]:
    """For each database that has a pool, return a new wrapper that connects without it."""
    created = {alias: connections.create_connection(alias) for alias in _pooled_aliases()}
    for connection in created.values():
        settings = connection.settings_dict
        options = {name: value for name, value in settings["OPTIONS"].items() if name != "pool"}
        connection.settings_dict = settings | {"OPTIONS": options}
    return created


def queue_for_pools() -> None:
    """Make this thread wait for PostgreSQL's pooled connections in a :class:`_PoolQueue`."""
    for alias in _pooled_aliases():
        connection: Any = connections[alias]
        if connection.vendor == "postgresql" and "get_new_connection" not in vars(connection):
            connection.get_new_connection = partial(_get_pooled_connection, connection)


def _get_pooled_connection(connection: Any, params: dict[str, Any]) -> Any:
    """Wait for a connection, and skip those that the server closed while they were in the pool."""
    get = partial(type(connection).get_new_connection, connection, params)
    pool = connection.pool
    if pool is None:
        return get()
    if getattr(pool, "_check", None) is pool.check_connection:  # From CONN_HEALTH_CHECKS.
        pool._check = partial(_check, connection.alias, pool)
    raw = _queues[connection.alias].get(connection.alias, pool, get)
    if connection.settings_dict["CONN_HEALTH_CHECKS"]:  # The pool has checked it.
        return raw
    for _ in range(pool.max_size):
        try:
            _check(connection.alias, pool, raw)
        except Error:
            raw.close()
            pool.putconn(raw)
            raw = get()
        except BaseException:  # Such as a soft time limit.
            pool.putconn(raw)
            raise
        else:
            break
    return raw


def _check(alias: str, pool: Any, raw: Any) -> None:
    watch = deadlines.watch(connections[alias])
    watch.candidate = raw
    try:
        with repeatable(), deadlines.own_calls(connections[alias]), watch:
            pool.check_connection(raw)
    finally:
        watch.candidate = None


class _PoolQueue:
    """The jobs that are waiting for a pool, in order of arrival.

    A pool times out after a fixed time, however many jobs are ahead. Here, only the first job waits
    in the pool. The others join it, and time out too, if no job gets a connection for a whole
    timeout. There is no lock, because a soft time limit could leave it locked.
    """

    def __init__(self) -> None:
        self._turns: deque[threading.Event] = deque()
        self._served_at = self._drained_at = 0.0

    def get(self, alias: str, pool: Any, get: Callable[[], Any]) -> Any:
        """Wait until the jobs ahead have their connections, then call ``get``."""
        turn, arrived_at = threading.Event(), time.monotonic()
        try:
            self._turns.append(turn)
            while self._turns[0] is not turn:
                if time.monotonic() >= max(arrived_at, self._served_at) + pool.timeout:
                    break
                turn.wait(RECHECK_SECONDS)
            if failover.last_expiry(alias) > self._drained_at:
                self._drained_at = time.monotonic()
                failover.drain(pool)  # A connection outside the pool may have seen a failover.
            raw = get()
            self._served_at = time.monotonic()
            return raw
        finally:
            with suppress(ValueError, IndexError):  # It was never added, or no job is waiting.
                self._turns.remove(turn)
                self._turns[0].set()


_queues: defaultdict[str, _PoolQueue] = defaultdict(_PoolQueue)
at_fork(after_in_child=_queues.clear)
