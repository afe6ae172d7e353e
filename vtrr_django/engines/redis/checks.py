"""What ``vtrr_django.checks`` asks of a queue in Redis, and of its server."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

import redis
from django.conf import settings
from django.core import checks
from django.core.checks import CheckMessage, Error

from vtrr_django.domain.config import QueueConfig
from vtrr_django.engines.redis.client import connect
from vtrr_django.exceptions import ConfigurationError

OLDEST: Final = (6, 2)


def check_way(name: str, config: QueueConfig) -> Iterator[CheckMessage]:
    """E012: settings lead to no Redis; W007: it may hang; W008: jobs in a cache.

    Nothing is sent to Redis.
    """
    try:
        client = connect(config.options, name)
    except ConfigurationError as error:
        yield Error(
            str(error),
            hint="Set either CACHE or URL to point to this queue's Redis server.",
            obj=_path(name),
            id="vtrr.E012",
        )
        return
    where = _where(name, config)
    if client.connection_pool.connection_kwargs.get("socket_timeout") is None:
        yield checks.Warning(
            "The Redis connection has no timeout. Web requests and workers will hang if Redis "
            "stops responding.",
            hint=(
                "Add 'SOCKET_TIMEOUT': 5 and 'SOCKET_CONNECT_TIMEOUT': 3 to the cache's OPTIONS "
                "(in lowercase for Django's built-in RedisCache), or use URL, which sets "
                "timeouts by default."
            ),
            obj=where,
            id="vtrr.W007",
        )
    clearing = [alias for alias in settings.CACHES if _is_cleared_with(alias, config, client)]
    if clearing:
        yield checks.Warning(
            f"This queue shares a Redis database with CACHES[{clearing[0]!r}], so cache.clear() "
            "will delete its jobs.",
            hint=(
                "Give the queue its own Redis database. Use a dedicated cache alias with a "
                "different database number at the end of its LOCATION."
            ),
            obj=where,
            id="vtrr.W008",
        )


def _is_cleared_with(alias: str, config: QueueConfig, client: redis.Redis) -> bool:
    """Return whether that cache, which is not the queue's own, is in the same database."""
    if alias == config.options.get("CACHE"):
        return alias == "default"
    try:
        return _place(connect({"CACHE": alias})) == _place(client)
    except ConfigurationError:  # it is not in Redis
        return False


def _place(client: redis.Redis) -> tuple[Any, ...]:
    pool: Any = client.connection_pool
    kwargs = pool.connection_kwargs
    service = getattr(pool, "service_name", None)
    place = (kwargs.get("path"), kwargs.get("host", "localhost"), kwargs.get("port", 6379))
    return (service or place, int(kwargs.get("db") or 0))


def check_server(name: str, config: QueueConfig) -> Iterator[CheckMessage]:
    """E013: too old; W010: it forgets jobs; W011: a crash does; W014: it does not answer."""
    try:
        info = connect(config.options, name).info()
    except (ConfigurationError, redis.exceptions.NoPermissionError):
        return  # E012 says it; this user may use the queue, but not ask about the server
    except redis.RedisError as error:
        yield checks.Warning(
            f"Redis is unavailable: {error}",
            hint="Start Redis, or correct the queue's CACHE or URL setting.",
            obj=_where(name, config),
            id="vtrr.W014",
        )
        return
    yield from _check_info(info, _where(name, config))


def _check_info(info: dict[str, Any], where: str) -> Iterator[CheckMessage]:
    version = str(info["redis_version"])  # Valkey says which Redis it is compatible with
    if tuple(int(part) for part in version.split(".")[:2]) < OLDEST:
        yield Error(
            f"Redis 6.2 or newer is required, but the server runs {version}.",
            hint="Upgrade Redis, or use another server for this queue.",
            obj=where,
            id="vtrr.E013",
        )
    # The other policies evict keys with an expiry time, and no job is in one.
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


def _path(name: str) -> str:
    return f"settings.VTRR['QUEUES'][{name!r}]"


def _where(name: str, config: QueueConfig) -> str:
    return f"{_path(name)}[{'CACHE' if config.options.get('CACHE') else 'URL'!r}]"
