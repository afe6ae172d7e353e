"""The queues that the commands and the admin know: those in the settings, and each VTRRQueue."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Mapping
from functools import cache
from pathlib import Path
from types import ModuleType
from typing import Protocol
from weakref import WeakSet

from django.apps import AppConfig, apps
from django.conf import settings

from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.tasks.discovery import load_tasks


class Declaration(Protocol):
    """A ``VTRRQueue``, which configures its queue in code."""

    queue: Queue


DECLARATIONS: WeakSet[Declaration] = WeakSet()


def declared_queues() -> dict[str, Queue]:
    """Return the configured queues, and then each ``VTRRQueue`` in an app's tasks, by name.

    If both kinds have the same name, the settings take precedence.
    """
    queues = {queue.name: queue for queue in all_queues()}
    for queue in _in_task_modules():
        if queue.name not in queues or is_placeholder(queues[queue.name]):
            queues[queue.name] = queue
    return queues


def is_placeholder(queue: Queue) -> bool:
    """Return whether a queue has no tasks, and only exists because the settings list no queues."""
    if not queue.is_in_settings or queue.has_tasks or queue.holds_for:
        return False
    value = getattr(settings, "VTRR", {})
    return isinstance(value, Mapping) and "QUEUES" not in value


def _in_task_modules() -> list[Queue]:
    """Return each ``VTRRQueue`` that a tasks module has, or whose task it has.

    That leaves out those that a test has created.
    """
    # Otherwise, the admin would make a web process import modules that only workers need.
    if DECLARATIONS or any(map(_mentions_vtrr_queue, apps.get_app_configs())):
        load_tasks(strict=False)
    if not (declarations := list(DECLARATIONS)):
        return []
    found = {id(value) for module in _task_modules() for value in list(vars(module).values())}
    queues = [
        one.queue
        for one in declarations
        if not found.isdisjoint(map(id, (one, *one.queue.runnables.values())))
    ]
    return sorted(queues, key=lambda queue: queue.name)


@cache
def _mentions_vtrr_queue(app: AppConfig) -> bool:
    files = [Path(app.path, "tasks.py"), *Path(app.path).glob("tasks/**/*.py")]
    return any(b"VTRRQueue" in file.read_bytes() for file in files if file.is_file())


def _task_modules() -> Iterator[ModuleType]:
    prefixes = tuple(f"{app.name}.tasks." for app in apps.get_app_configs())
    for name, module in sys.modules.copy().items():
        if module is not None and f"{name}.".startswith(prefixes):
            yield module
