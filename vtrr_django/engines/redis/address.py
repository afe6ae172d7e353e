"""Describe where a queue's keys are, without credentials and without contacting Redis.

The address names the store, because a random id in Redis would make a flushed server look like
another one.
"""

from __future__ import annotations

import re
import socket
from collections.abc import Mapping
from typing import Any, cast

import redis
from django.conf import settings

from vtrr_django.domain.job.stores import MAX_STORE_ID_LENGTH
from vtrr_django.engines.redis.client import Client

_LOOPBACK = re.compile(r"localhost(\.localdomain)?|127(\.\d+){1,3}|::1?|0\.0\.0\.0")


def store_id(client: Client | None, options: Mapping[str, Any], *, hash_tag: bool) -> str:
    """Return a text such as "localhost:6379/1". It doesn't change in a failover."""
    if isinstance(client, redis.RedisCluster) and not options.get("CACHE"):
        address = min(node.name for node in cast("Any", client).get_nodes())
    elif client is None or isinstance(client, redis.RedisCluster):
        location = settings.CACHES[options["CACHE"]].get("LOCATION", "")
        url = str(location[0] if isinstance(location, (list, tuple)) else location)
        address = url.partition("?")[0].rpartition("@")[2].rpartition("://")[2]
    else:
        address = _database(client.connection_pool)
    return (f"{address} with a hash tag" if hash_tag else address)[-MAX_STORE_ID_LENGTH:]


def comparable_address(pool: Any) -> object:
    """Return a pool's host and port, its socket's path, or its name in Sentinel."""
    options = pool.connection_kwargs
    host = comparable_host(options.get("host", "localhost"))
    address = options.get("path") or (host, int(options.get("port", 6379)))
    return getattr(pool, "service_name", address)


def comparable_host(host: str) -> str:
    """Return one spelling of a host's name, which is "localhost" for this machine."""
    host = host.lower().rstrip(".")
    is_local = _LOOPBACK.fullmatch(host) or host == socket.gethostname().lower()
    return "localhost" if is_local else host


def _database(pool: Any) -> str:
    server = _server(pool)
    if hasattr(pool, "sentinel_manager"):
        sentinels = [_server(one.connection_pool) for one in pool.sentinel_manager.sentinels]
        server = f"{min(sentinels, default='')}/{pool.service_name}"
    return f"{server}/{pool.connection_kwargs.get('db') or 0}"


def _server(pool: Any) -> str:
    given = pool.connection_kwargs
    return str(given.get("path") or f"{given.get('host', 'localhost')}:{given.get('port', 6379)}")
