"""Checks for each queue's engine and Redis connection."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.core.checks import CheckMessage, Error
from django.utils.module_loading import import_string

from vtrr_django import conf
from vtrr_django.checks.utils import configured_queues, queue_path
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.base import Engine


def check_engines(**kwargs: Any) -> list[CheckMessage]:
    """E003: ``ENGINE`` cannot be imported. E004: It is not an engine."""
    return [
        message for name, config in configured_queues() for message in _check_engine(name, config)
    ]


def _check_engine(name: str, config: QueueConfig) -> Iterator[CheckMessage]:
    hint = (
        f"Use one of {', '.join(map(repr, sorted(conf.ENGINES)))}, or the dotted path of a "
        "subclass of vtrr_django.engines.base.Engine."
    )
    try:
        found = import_string(conf.ENGINES.get(config.engine, config.engine))
    except ImportError as error:
        yield Error(
            f"The engine {config.engine!r} cannot be imported: {error}",
            hint=hint,
            obj=queue_path(name, "ENGINE"),
            id="vtrr.E003",
        )
        return
    if not (isinstance(found, type) and issubclass(found, Engine)):
        yield Error(
            f"The engine {config.engine!r} is not a subclass of Engine. It is {found!r}.",
            hint=hint,
            obj=queue_path(name, "ENGINE"),
            id="vtrr.E004",
        )


def check_redis(**kwargs: Any) -> list[CheckMessage]:
    """E012, W007, W008: The Redis connection settings are unsuitable. This doesn't connect."""
    return _run_redis_check("check_connection")


def check_redis_servers(**kwargs: Any) -> list[CheckMessage]:
    """Check each Redis server's configuration. This connects, so it needs ``--deploy``."""
    return _run_redis_check("check_server")


def _run_redis_check(function: str) -> list[CheckMessage]:
    queues = [(name, config) for name, config in configured_queues() if config.engine == "redis"]
    if not queues or find_spec("redis") is None:
        return []  # E003 reports the missing library.
    check = getattr(import_module("vtrr_django.engines.redis.checks"), function)
    return [message for name, config in queues for message in check(name, config)]
