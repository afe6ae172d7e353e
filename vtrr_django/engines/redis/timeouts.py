"""Give our connections timeouts without changing the project's Redis client."""

from __future__ import annotations

import copy
import inspect
from collections.abc import Mapping
from typing import Any, Final, TypeVar
from weakref import WeakKeyDictionary

import redis
from redis.sentinel import SentinelConnectionPoolProxy

T = TypeVar("T")

SOCKET_TIMEOUT: Final = 5.0

CONNECT_TIMEOUT: Final = 3.0

_DEFAULT_TIMEOUT: Final = (
    inspect.signature(redis.connection.AbstractConnection).parameters["socket_timeout"].default
)
"""This is None before redis-py 8."""

_DEFAULT_RETRY: Final = inspect.signature(redis.Redis).parameters["retry"].default
"""Since redis-py 6, ``Redis(host)`` repeats a command that has timed out, up to ten times."""

_MAINTENANCE_OPTIONS: Final = ("maint_notifications_", "oss_cluster_maint_", "orig_")
"""The handlers of maintenance notifications would change the original pool, and reset timeouts."""

_copies: WeakKeyDictionary[Any, Any] = WeakKeyDictionary()


def with_timeouts(client: T, seconds: float = SOCKET_TIMEOUT) -> T:
    """Return a copy with timeouts and its own connections, which the project cannot close.

    This doesn't connect, so it leaves a cluster client to ``connect_cluster()``.
    """
    # A wrapper that was assigned to an instance would still call the original.
    if not isinstance(client, redis.Redis) or "execute_command" in vars(client):
        return client
    shared = client.connection_pool
    if (pool := _copies.get(shared)) is None:
        pool = _copies.setdefault(shared, _pool_with_timeouts(shared, seconds))
    own: Any = copy.copy(client)
    own.connection_pool, own.connection, own.auto_close_connection_pool = pool, None, False
    return own  # type: ignore[no-any-return]


def missing_timeouts(options: Mapping[str, Any], seconds: float = SOCKET_TIMEOUT) -> dict[str, Any]:
    """Return the connection options to replace, so that a command doesn't wait for too long."""
    missing: dict[str, Any] = {}
    if not options.get("socket_timeout", _DEFAULT_TIMEOUT):
        connect = options.get("socket_connect_timeout") or min(seconds, CONNECT_TIMEOUT)
        missing |= {"socket_timeout": seconds, "socket_connect_timeout": connect}
    if _DEFAULT_RETRY is not None and options.get("retry") == _DEFAULT_RETRY:
        missing["retry"] = retry = copy.copy(_DEFAULT_RETRY)
        retry._supported_errors = (redis.ConnectionError,)
    return missing


def _pool_with_timeouts(shared: Any, seconds: float) -> Any:
    missing = missing_timeouts(shared.connection_kwargs, seconds)
    manager = getattr(shared, "sentinel_manager", None)
    # A Sentinel that has a password doesn't inherit the master's timeouts.
    seconds = shared.connection_kwargs.get("socket_timeout") or seconds
    pool = copy.copy(shared)  # A subclass's constructor may take other arguments.
    pool.connection_kwargs = missing | {
        name: value
        for name, value in shared.connection_kwargs.items()
        if name not in missing and not name.startswith(_MAINTENANCE_OPTIONS)
    }
    pool._maint_notifications_pool_handler = pool._oss_cluster_maint_notifications_handler = None
    if manager:
        pool.sentinel_manager = copy.copy(manager)
        pool.sentinel_manager.sentinels = [with_timeouts(one, seconds) for one in manager.sentinels]
        pool.proxy = pool.connection_kwargs["connection_pool"] = SentinelConnectionPoolProxy(  # type: ignore[no-untyped-call]
            pool, pool.is_master, pool.check_connection, pool.service_name, pool.sentinel_manager
        )
    # As after a fork, the pool forgets the original's connections without closing them.
    pool.pid = pool.cache = None
    pool.reset()
    return pool
