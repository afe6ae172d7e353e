"""System checks for a Redis queue's settings and server."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Any, Final

import redis
from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage, Error

from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.address import comparable_address
from vtrr_django.engines.redis.client import REDIS_ERRORS, Client, connect
from vtrr_django.engines.redis.commands import explain, missing_replicas, server_info
from vtrr_django.engines.redis.keys import key_names
from vtrr_django.engines.redis.routing import Router
from vtrr_django.exceptions import ConfigurationError

_MIN_VERSION: Final = (6, 2)


def check_connection(name: str, config: QueueConfig) -> Iterator[CheckMessage]:
    """Check for invalid settings (E012) and a shared cache (W008).

    Nothing is sent to Redis, except by a cache's cluster client.
    """
    try:
        client = connect(config.options, name, config.paths)
    except REDIS_ERRORS:
        return  # W014 reports this.
    except ConfigurationError as error:
        yield Error(
            str(error),
            hint="Set either CACHE or URL to point to this queue's Redis server.",
            obj=_where(name, config),
            id="vtrr.E012",
        )
        return
    if not config.reliable_enqueue and (alias := _shared_cache(config, client, comparable_address)):
        yield _shared_cache_warning(name, config, alias)


def _pools(client: Any) -> list[Any]:
    if hasattr(client, "get_nodes"):
        return [client.get_redis_connection(node).connection_pool for node in client.get_nodes()]
    return [client.connection_pool]


def _shared_cache(
    config: QueueConfig, client: Client, identify: Callable[[Any], object]
) -> str | None:
    """Return the alias of a cache in the queue's Redis database. ``identify`` names a server."""
    if config.options.get("CACHE") == "default":
        return "default"
    for alias in sorted(settings.CACHES.keys() - {config.options.get("CACHE")}):
        try:
            ours, theirs = _pools(client), _pools(connect({"CACHE": alias}))
            if _database(ours[0]) == _database(theirs[0]) and (
                set(map(identify, ours)) & set(map(identify, theirs)) - {None}
            ):
                return alias
        except (ConfigurationError, *REDIS_ERRORS):
            continue  # This cache doesn't use Redis, or its server can't be identified.
    return None


def _database(pool: Any) -> int:
    return int(pool.connection_kwargs.get("db") or 0)


def _run_id(pool: Any) -> object:
    return redis.Redis(connection_pool=pool).info("server").get("run_id")


def _shared_cache_warning(name: str, config: QueueConfig, alias: str) -> CheckMessage:
    return checks.Warning(
        f"Queue {name!r} shares a Redis database with CACHES[{alias!r}], so cache.clear() will "
        "delete its jobs.",
        hint="Give the queue its own URL or CACHE, with another database number or server. A "
        "cluster has only one database.",
        obj=_where(name, config),
        id="vtrr.W008",
    )


def check_server(name: str, config: QueueConfig) -> Iterator[CheckMessage]:
    """Check the version, persistence and replication of the server that stores a queue."""
    where = _where(name, config)
    try:
        router = Router(name, config.options)
    except ConfigurationError:
        return  # E012 reports this.
    try:
        node, info = router.run(lambda node: (node, server_info(node)))
        if "sentinel_masters" in info:
            message = "This address is a Sentinel, which can't store jobs."
            hint = "Connect through a CACHE that uses django_redis.client.SentinelClient."
            yield Error(message, hint, where, "vtrr.E012")
            return
        if info:
            yield from _check_version(info, where)
            yield from () if config.reliable_enqueue else _check_persistence(info, where)
            yield from _check_replication(info, config, node, where)
        _try_commands(router, name, config)
    except ConfigurationError as error:
        yield Error(str(error), "All keys of a queue must be in one slot.", where, "vtrr.E017")
    except REDIS_ERRORS as error:
        yield checks.Warning(
            f"Redis is unavailable: {explain(error, router.client)}",
            hint="Start Redis, or correct the queue's CACHE or URL setting.",
            obj=where,
            id="vtrr.W014",
        )
        return
    if config.reliable_enqueue:
        return
    # Host names, Unix sockets and Sentinel can hide that two addresses are the same server.
    already_reported = _shared_cache(config, connect(config.options, name), comparable_address)
    if not already_reported and (alias := _shared_cache(config, node, _run_id)):
        yield _shared_cache_warning(name, config, alias)


def _try_commands(router: Router, name: str, config: QueueConfig) -> None:
    """Run an empty script on the queue's keys. A cluster rejects it if they have no hash tag."""
    keys = key_names(name, hash_tag=router.hash_tag).values()
    router.run(lambda node: node.eval("return 1", len(keys), *keys))
    if config.options.get("MIN_REPLICAS"):
        router.run(lambda node: node.wait(0, 1))


def _check_replication(
    info: dict[str, Any], config: QueueConfig, node: redis.Redis, where: str
) -> Iterator[CheckMessage]:
    replicas = info.get("connected_slaves", 0)
    required = config.options.get("MIN_REPLICAS", 0)
    is_replicated = replicas or isinstance(node.connection_pool, redis.SentinelConnectionPool)
    # INFO has this field only if min-replicas-to-write is on. Hosted servers often block CONFIG.
    is_protected = required >= replicas if required else "min_slaves_good_slaves" in info
    if is_replicated and not (is_protected or config.reliable_enqueue):
        yield checks.Warning(
            "Redis accepts jobs before they reach every replica, so a failover can lose them.",
            hint=f"Set the queue's MIN_REPLICAS to the number of replicas ({max(replicas, 1)}), "
            'and set "min-replicas-to-write 1" on every Redis server.',
            obj=where,
            id="vtrr.W019",
        )
    if problem := missing_replicas(info, required):
        effect = "New jobs will wait." if config.reliable_enqueue else "Enqueuing will fail."
        yield checks.Warning(
            f"{problem} {effect}",
            hint="Start the missing replicas, or lower the setting.",
            obj=where,
            id="vtrr.W020",
        )


def _check_version(info: dict[str, Any], where: str) -> Iterator[CheckMessage]:
    # Valkey reports the compatible Redis version. A proxy may report none.
    version = str(info.get("redis_version", ""))
    if version and tuple(int(part) for part in version.split(".")[:2]) < _MIN_VERSION:
        yield Error(
            f"Redis 6.2 or newer is required, but the server runs {version}.",
            hint="Upgrade Redis, or use another server for this queue.",
            obj=where,
            id="vtrr.E013",
        )


def _check_persistence(info: dict[str, Any], where: str) -> Iterator[CheckMessage]:
    # The other policies only evict keys that expire, and a queue has none.
    if info.get("maxmemory") and str(info.get("maxmemory_policy")).startswith("allkeys"):
        yield checks.Warning(
            f"Redis uses maxmemory-policy {info['maxmemory_policy']}, so it will delete jobs when "
            "it runs out of memory.",
            hint='Set "maxmemory-policy noeviction" so that Redis rejects new jobs with an error '
            "instead.",
            obj=where,
            id="vtrr.W010",
        )
    if not int(info.get("aof_enabled", 1)):
        yield checks.Warning(
            "The Redis append-only file is disabled. A crash will lose all changes since the "
            "last snapshot, or all jobs if there is no snapshot.",
            hint='Set "appendonly yes" in the Redis configuration.',
            obj=where,
            id="vtrr.W011",
        )


def _where(name: str, config: QueueConfig) -> str:
    return f"settings.{config.path(name, 'CACHE' if config.options.get('CACHE') else 'URL')}"
