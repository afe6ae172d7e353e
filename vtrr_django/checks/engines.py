"""Checks for each queue's engine and Redis connection."""

from __future__ import annotations

from collections.abc import Iterator
from importlib import import_module
from importlib.util import find_spec
from typing import Any

from django.core.checks import CheckMessage, Error

from vtrr_django.checks.utils import configured_queues, queue_path, without_repeats
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.queues.enqueuing.base import engine_class
from vtrr_django.queues.enqueuing.isolation import current_isolation
from vtrr_django.queues.queue import get_queue


@without_repeats
def check_engines(**kwargs: Any) -> Iterator[CheckMessage]:
    """E003: ``ENGINE`` cannot be imported."""
    hint = "Install vtrr-django[redis]."
    for name, config in configured_queues():
        try:
            engine_class(config.engine)
        except ConfigurationError as error:
            yield Error(str(error), hint=hint, obj=queue_path(name, "ENGINE"), id="vtrr.E003")


@without_repeats
def check_redis(**kwargs: Any) -> Iterator[CheckMessage]:
    """E012, E025, W008: The Redis connection settings are unsuitable. This doesn't connect."""
    yield from _run_redis_check("check_connection")


@without_repeats
def check_redis_servers(**kwargs: Any) -> Iterator[CheckMessage]:
    """Check each Redis server's configuration. This connects, so it needs ``--deploy``."""
    yield from _run_redis_check("check_server")


def _run_redis_check(function: str) -> Iterator[CheckMessage]:
    if current_isolation() is not None:
        return  # Tests don't use these connections.
    queues = [(name, config) for name, config in configured_queues() if config.engine == "redis"]
    if not queues or find_spec("redis") is None:
        return  # E003 reports the missing library.
    check = getattr(import_module("vtrr_django.engines.redis.checks"), function)
    for name, config in queues:
        if get_queue(name).holds_for:
            yield from map(_for_make_fair, check(name, get_queue(name).config))
        else:
            yield from check(name, config)


def _for_make_fair(message: CheckMessage) -> CheckMessage:
    """Make a shared cache an error, because the project has not chosen to go without records."""
    if message.id != "vtrr.W008":
        return message
    text = f"{message.msg} The jobs of make_fair() can't be restored from the database."
    hint = (
        "Give the queue its own URL, with a database number that no cache uses. If it has waiting "
        "jobs, use its current number and give the cache another."
    )
    return Error(text, hint, message.obj, "vtrr.E025")
