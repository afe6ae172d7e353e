"""Create one Redis client per process for each ``CACHE`` alias or ``URL``."""

from __future__ import annotations

import difflib
import re
import socket
from collections.abc import Mapping
from functools import partial
from typing import Any, Final, NoReturn, TypeAlias, cast

import redis
from django.conf import settings
from django.core.cache import caches
from django.core.cache.backends.base import InvalidCacheBackendError
from django.core.cache.backends.redis import RedisCache
from django.core.exceptions import ImproperlyConfigured
from django.core.signals import setting_changed
from redis.backoff import NoBackoff
from redis.cluster import REDIS_ALLOWED_KEYS, ClusterNode
from redis.exceptions import RedisClusterException
from redis.retry import Retry

from vtrr_django.domain.passwords import MALFORMED, is_malformed
from vtrr_django.domain.values import type_name
from vtrr_django.engines.redis.timeouts import (
    CONNECT_TIMEOUT,
    SOCKET_TIMEOUT,
    missing_timeouts,
    with_timeouts,
)
from vtrr_django.exceptions import ConfigurationError

Client: TypeAlias = redis.Redis | redis.RedisCluster

REDIS_ERRORS: Final = (redis.RedisError, RedisClusterException)

_INSTALL_HINT: Final = (
    'Install django-redis with "pip install django-redis" (the vtrr-django[redis] extra).'
)

_INVALID_OPTION: Final = (
    "The URL's query string has an unknown option or an invalid value. It is not shown, because it "
    'may contain a password. Encode a password with urllib.parse.quote(password, safe="").'
)

SCHEMES: Final = ("redis", "rediss", "unix")

_KEEPALIVE: Final = {"TCP_KEEPIDLE": 60, "TCP_KEEPINTVL": 10, "TCP_KEEPCNT": 3}
"""Keeps firewalls from dropping idle connections. Some platforms lack these options.
redis-py's health check is not used, because it raises instead of reconnecting."""

_clients: dict[tuple[str, str], Client] = {}


def connect(
    options: Mapping[str, Any], queue: str = "...", paths: Mapping[str, str] | None = None
) -> Client:
    """Return the client for a queue's ``CACHE`` or ``URL``, or raise ConfigurationError.

    The client is shared between threads and is safe after a fork. Only a cache's cluster client
    connects immediately. A ``URL`` client never retries, because a command whose reply was lost may
    have run, and a second ack would be rejected. Closed connections are replaced before use.
    ``paths`` has the places in the settings that errors name.
    """
    path = f"VTRR['QUEUES'][{queue!r}]"
    given = [(key, str(options[key])) for key in ("CACHE", "URL") if options.get(key)]
    if len(given) != 1:
        raise ConfigurationError(
            f"{path}: Set either CACHE (the alias of a Redis cache in CACHES) or URL (such as "
            f"'redis://localhost:6379/1'){', not both' if given else ''}."
        )
    [(key, value)] = given
    found = _clients.get((key, value))
    if found is None:
        make = _from_cache if key == "CACHE" else _from_url
        # There is no lock, because a fork could inherit it while held. The client that loses a race
        # is discarded before it connects.
        where = (paths or {}).get(key, f"{path}[{key!r}]")
        found = _clients.setdefault((key, value), make(value, where))
    return found


def adopt(client: Client) -> Client:
    """Return the client to use in place of one of the project's, which may have no timeouts."""
    return client if is_fake(client) else with_timeouts(client)


def _clear_clients(*, setting: str, **kwargs: Any) -> None:
    if setting == "CACHES":
        _clients.clear()


setting_changed.connect(_clear_clients, dispatch_uid="vtrr_django.engines.redis.client")


def close_idle_connections(client: redis.Redis) -> None:
    """Close unused connections, so that the next command looks up the server's address again."""
    if isinstance(client.connection_pool, redis.BlockingConnectionPool):
        # Older versions of this pool can only close all connections, including those in use.
        with redis.Redis(
            connection_pool=client.connection_pool, single_connection_client=True
        ) as borrower:
            cast("Any", borrower.connection).disconnect()
    else:
        client.connection_pool.disconnect(inuse_connections=False)


def detect_closed_connections(client: Any) -> None:
    """Make redis-py 8.0 replace closed connections, as the other versions do.

    With hiredis, it mistakes a closed socket for a pending maintenance notification.
    """
    if redis.__version__.startswith("8.0."):
        client.connection_pool.maint_notifications_enabled = lambda: False


def is_fake(client: Client | None) -> bool:
    """Return whether the client uses fakeredis, whose data is in this process."""
    kind = getattr(getattr(client, "connection_pool", None), "connection_class", None)
    return any(base.__module__.startswith("fakeredis") for base in getattr(kind, "__mro__", ()))


def is_cluster_node(client: Any) -> bool:
    """Return whether the client's server is part of a cluster."""
    if "path" in client.connection_pool.connection_kwargs:
        return False  # Cluster clients don't support Unix sockets.
    try:
        return bool(client.execute_command("CLUSTER SLOTS"))
    except redis.ResponseError:  # Cluster mode is off, or a proxy or an ACL hides it.
        return False


def connect_cluster(client: Client) -> redis.RedisCluster:
    """Return a client with timeouts for the cluster of a node, or of a project's cluster client."""
    if not isinstance(client, redis.RedisCluster):
        return _cluster_of(client)
    cluster: Any = client
    nodes = cluster.get_nodes()
    return _cluster_of(
        cluster.get_redis_connection(nodes[0]),
        startup_nodes=[ClusterNode(node.host, node.port) for node in nodes],  # type: ignore[no-untyped-call]
        address_remap=cluster.nodes_manager.address_remap,
        redis_connect_func=cluster.user_on_connect_func,
    )


def _cluster_of(node: redis.Redis, **overrides: Any) -> redis.RedisCluster:
    """Connect to a node's cluster, with the same credentials, TLS options and timeouts."""
    pool = node.connection_pool
    options = {k: v for k, v in pool.connection_kwargs.items() if k in REDIS_ALLOWED_KEYS}
    options |= missing_timeouts(options) | overrides
    options.pop("db", None)
    # Older cluster clients silently drop some TLS options, so pass them directly to the pools.
    tls = {k: v for k, v in pool.connection_kwargs.items() if k.startswith("ssl_")}
    options |= {
        "connection_pool_class": partial(redis.ConnectionPool, **tls),
        "connection_class": pool.connection_class,
        "max_connections": pool.max_connections,
        "retry": Retry(NoBackoff(), 0),
    }
    host = options.pop("host", "localhost")
    # Older versions accept connection_class only together with a URL.
    url = f"redis://{f'[{host}]' if ':' in host else host}:{options.pop('port', 6379)}"
    return redis.RedisCluster(url=url, require_full_coverage=False, **options)


def _from_url(url: str, path: str) -> redis.Redis:
    scheme = url.partition("://")[0] if "://" in url else ""
    if scheme not in SCHEMES:
        raise ConfigurationError(
            f"{path}: Must start with redis://, rediss:// or unix://. For Sentinel, use CACHE "
            "instead."
        )
    if is_malformed(url):
        raise ConfigurationError(f"{path}: {MALFORMED}")
    # redis-py 8 limits a pool to 100 connections by default.
    limits: dict[str, Any] = {"socket_timeout": SOCKET_TIMEOUT, "max_connections": 2**31}
    if scheme != "unix":
        limits |= {
            "socket_connect_timeout": CONNECT_TIMEOUT,
            "socket_keepalive": True,
            "socket_keepalive_options": {
                getattr(socket, name): value
                for name, value in _KEEPALIVE.items()
                if hasattr(socket, name)
            },
        }
    try:
        # Options in the URL's query string take precedence.
        client = redis.Redis.from_url(url, retry=Retry(NoBackoff(), 0), **limits)
        _try_options(client, url)
    except (TypeError, ValueError):
        raise ConfigurationError(f"{path}: {_INVALID_OPTION}") from None
    return client


def _try_options(client: Client, url: str) -> None:
    """Raise TypeError now if an ``&`` has turned the rest of a password into an unknown option."""
    if "password=" in url and isinstance(client, redis.Redis):
        pool = client.connection_pool
        pool.connection_class(**pool.connection_kwargs)  # This doesn't connect.


def _from_cache(alias: str, path: str) -> Client:
    where = f"{path}: CACHES[{alias!r}]"
    config: Mapping[str, Any] = settings.CACHES.get(alias, {})
    location = _primary_location(config, where)
    if re.search("@|://", str(config.get("OPTIONS", {}).get("SENTINELS"))):
        raise ConfigurationError(
            f"{where}['OPTIONS']['SENTINELS']: Must be a list of (host, port) pairs, not of URLs. "
            "Set their password in SENTINEL_KWARGS."
        )
    try:
        client = _client_of_cache(alias, path)
        _try_options(client, location)
    except (TypeError, ValueError) as error:
        if "?" in location:  # The error may quote the query string.
            raise ConfigurationError(f"{where}: {_INVALID_OPTION} Also check OPTIONS.") from None
        raise ConfigurationError(f"{where} provides no usable Redis connection: {error}") from error
    return adopt(client)


def _primary_location(config: Mapping[str, Any], where: str) -> str:
    """Return the address that a cache writes to, or raise ConfigurationError if it is malformed."""
    location = config.get("LOCATION") or ""
    if isinstance(location, list | tuple | set):
        first, rest = str(next(iter(location))), []
    else:
        # The backends split a string into several addresses, even in the middle of a password.
        is_builtin = str(config.get("BACKEND")).startswith("django.core.")
        first, *rest = re.split("[;,]" if is_builtin else ",", str(location))
    if is_malformed(first) or any(is_malformed(one) for one in rest if "://" not in one):
        raise ConfigurationError(f"{where}['LOCATION']: {MALFORMED}")
    return first


def _client_of_cache(alias: str, path: str) -> Client:
    try:
        cache: Any = caches[alias]
    except InvalidCacheBackendError as error:
        _raise_bad_alias(alias, path, error)
    if isinstance(cache, RedisCache):
        found: redis.Redis = cache._cache.get_client(write=True)
        return found
    try:
        from django_redis import get_redis_connection  # noqa: PLC0415 - URL does not need it

        client = get_redis_connection(alias, write=True)
    except (ImportError, ImproperlyConfigured, NotImplementedError) as error:
        _raise_bad_backend(alias, path, str(error) or "its client does not use a single server")
    if not isinstance(client, Client):
        _raise_bad_backend(alias, path, f"its client is a {type_name(client)}")
    return client


def _raise_bad_alias(alias: str, path: str, error: Exception) -> NoReturn:
    known = sorted(settings.CACHES)
    if alias in known:  # The cache's backend could not be imported.
        hint = f" {_INSTALL_HINT}" if "redis" in str(error) else ""
        raise ConfigurationError(f"{path}: Could not load CACHES[{alias!r}]: {error}.{hint}") from (
            error
        )
    near = difflib.get_close_matches(alias, known, n=1)
    raise ConfigurationError(
        f"{path}: {alias!r} is not in CACHES ({', '.join(known)}). "
        + (f"Did you mean {near[0]!r}?" if near else "Add it, or use URL instead.")
    ) from error


def _raise_bad_backend(alias: str, path: str, reason: str) -> NoReturn:
    raise ConfigurationError(
        f"{path}: CACHES[{alias!r}] uses {settings.CACHES[alias]['BACKEND']!r}, which provides no "
        f"usable Redis connection ({reason}). Use URL instead, or a "
        "'django_redis.cache.RedisCache' cache for one server, Sentinel or Cluster. "
        + _INSTALL_HINT
    )
