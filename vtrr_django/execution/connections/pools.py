"""Support for the ``pool`` option. Jobs take turns using a pool, and the worker bypasses it."""

from __future__ import annotations

import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, Final
from weakref import WeakKeyDictionary

from django.core.cache import caches
from django.db import Error, connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db import deadlines, failover
from vtrr_django.db.session_reset import reset_session
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.forks import at_fork
from vtrr_django.domain.job import LeasedJob

RECHECK_SECONDS: Final = 1.0
"""How often a waiting job wakes up, which also lets a soft time limit interrupt it."""

_owners: WeakKeyDictionary[Any, str] = WeakKeyDictionary()
"""For each pooled connection, the tenant whose job used it last."""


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


def queue_for_pools(only_job: LeasedJob | None = None) -> None:
    """Make this thread wait for PostgreSQL's pooled connections in a :class:`_PoolQueue`.

    Pass ``only_job`` if the thread belongs to one job, but may run outside that job's context.
    """
    for alias in _pooled_aliases():
        connection: Any = connections[alias]
        if connection.vendor == "postgresql" and "get_new_connection" not in vars(connection):
            connection.get_new_connection = partial(_get_pooled_connection, connection, only_job)


def _get_pooled_connection(
    connection: Any, only_job: LeasedJob | None, params: dict[str, Any]
) -> Any:
    """Wait for a connection that works, and that doesn't have another tenant's session."""
    get = partial(type(connection).get_new_connection, connection, params)
    pool = connection.pool
    if pool is None:
        return get()
    if getattr(pool, "_check", None) is pool.check_connection:  # From CONN_HEALTH_CHECKS.
        pool._check = partial(_check, connection.alias, pool)
    raw = _queues[connection.alias].get(connection.alias, pool, get)
    job = only_job or CURRENT_JOB.get()
    # With CONN_HEALTH_CHECKS, the pool checks them itself.
    checks = 0 if connection.settings_dict["CONN_HEALTH_CHECKS"] else pool.max_size
    while True:
        try:
            if job is not None and _owners.get(raw, job.partition_key) != job.partition_key:
                is_ready = _reset(connection, pool, raw)
            else:
                is_ready = checks <= 0 or _is_usable(connection.alias, pool, raw)
        except BaseException:  # After a soft time limit, for example, its state is unknown.
            _replace(pool, raw)
            raise
        if is_ready:
            break
        _replace(pool, raw)
        raw, checks = get(), checks - 1
    if job is not None:
        _owners[raw] = job.partition_key
    return raw


def _reset(connection: Any, pool: Any, raw: Any) -> bool:
    """Make a session like one that the pool has just opened. Return False if that fails."""
    if not reset_session(connection, raw):
        return False
    try:
        with deadlines.checking(connection, raw):
            pool._configure(raw)
    except Error:
        return False
    return True


def _is_usable(alias: str, pool: Any, raw: Any) -> bool:
    try:
        _check(alias, pool, raw)
    except Error:
        return False
    return True


def _check(alias: str, pool: Any, raw: Any) -> None:
    with deadlines.checking(connections[alias], raw):
        pool.check_connection(raw)


def _replace(pool: Any, raw: Any) -> None:
    raw.close()
    pool.putconn(raw)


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
