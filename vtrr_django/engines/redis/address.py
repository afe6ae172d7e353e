"""Describe where a queue's keys are, without credentials and without contacting Redis."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, cast

import redis
from django.conf import settings

from vtrr_django.domain.job.stores import MAX_STORE_ID_LENGTH
from vtrr_django.engines.redis.client import Client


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


def _database(pool: Any) -> str:
    server = _server(pool)
    if hasattr(pool, "sentinel_manager"):
        sentinels = [_server(one.connection_pool) for one in pool.sentinel_manager.sentinels]
        server = f"{min(sentinels, default='')}/{pool.service_name}"
    return f"{server}/{pool.connection_kwargs.get('db') or 0}"


def _server(pool: Any) -> str:
    given = pool.connection_kwargs
    return str(given.get("path") or f"{given.get('host', 'localhost')}:{given.get('port', 6379)}")
