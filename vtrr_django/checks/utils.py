"""Helpers shared by the system checks."""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from functools import wraps
from typing import Any

from django.apps import apps
from django.core.checks import CheckMessage

from vtrr_django import conf
from vtrr_django.conf.task_backends import BACKPORT
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.queues.registry import known_queues
from vtrr_django.tasks.task import Handler, Task

Check = Callable[..., Iterator[CheckMessage]]


def configured_queues() -> list[tuple[str, QueueConfig]]:
    """Return the configured queues, or none if the settings are invalid, which E001 reports."""
    try:
        return list(conf.get_settings().queues.items())
    except ConfigurationError:
        return []


def queue_path(queue: str, key: str) -> str:
    """Return where a configured queue's setting is written, which may be beside ``QUEUES``."""
    return f"settings.{conf.get_config(queue).path(queue, key)}"


def without_repeats(check: Check) -> Check:
    """Report a message once, although each queue that inherits a setting produces it."""

    @wraps(check)
    def run(**kwargs: Any) -> Iterator[CheckMessage]:
        return iter({(one.id, one.obj, one.msg): one for one in check(**kwargs)}.values())

    return run


def declared_tasks() -> Iterator[tuple[str, Any, bool, object]]:
    """Yield each task's name and function, whether it takes ``self``, and its Celery base."""
    for queue in known_queues():
        for name, task in queue.runnables.items():
            if isinstance(task, Task):
                yield name, task.function, task.options.bind, task.options.base
            elif isinstance(task, Handler):
                yield name, task.function, False, None
    # A project that has Django tasks has already imported their package.
    packages = [sys.modules.get(f"{package}.base") for package in ("django.tasks", BACKPORT)]
    classes = tuple(package.Task for package in packages if package)
    prefixes = tuple(f"{app.name}.tasks." for app in apps.get_app_configs())
    yield from {
        value.module_path: (value.module_path, value.func, False, None)
        for name, module in sys.modules.copy().items()
        if f"{name}.".startswith(prefixes)
        for value in getattr(module, "__dict__", {}).values()
        if issubclass(type(value), classes)  # isinstance() would evaluate a lazy object.
    }.values()
