"""The queues that the commands and the admin know: those in the settings, and each VTRRQueue."""

from __future__ import annotations

import sys
from collections.abc import Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Protocol
from weakref import WeakSet

from django.apps import apps
from django.conf import settings

from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import all_queues
from vtrr_django.tasks.discovery import has_tasks, load_tasks
from vtrr_django.tasks.task import Task


class Declaration(Protocol):
    """A ``VTRRQueue``, which configures its queue in code."""

    queue: Queue


DECLARATIONS: WeakSet[Declaration] = WeakSet()


def declared_queues() -> dict[str, Queue]:
    """Return the configured queues, and then each ``VTRRQueue`` in an app's tasks, by name.

    If both kinds have the same name, the settings take precedence.
    """
    queues = {queue.name: queue for queue in all_queues()}
    for queue in _in_modules():
        if queue.name not in queues or is_placeholder(queues[queue.name]):
            queues[queue.name] = queue
    return queues


def is_placeholder(queue: Queue) -> bool:
    """Return whether a queue has no tasks, and only exists because the settings list no queues."""
    if not queue.is_in_settings or queue.has_tasks or queue.holds_for:
        return False
    value = getattr(settings, "VTRR", {})
    return isinstance(value, Mapping) and "QUEUES" not in value


def _in_modules() -> list[Queue]:
    """Return each ``VTRRQueue`` that is, or whose task is, a global of a module with tasks.

    That leaves out those that a test function has created.
    """
    # Otherwise, the admin would make a web process import modules that only workers need.
    if DECLARATIONS or _may_have_vtrr_queue():
        load_tasks(strict=False)
    if not (declarations := list(DECLARATIONS)):
        return []
    prefixes = tuple(f"{app.name}.tasks." for app in apps.get_app_configs())
    modules = {name for name in sys.modules.copy() if f"{name}.".startswith(prefixes)}
    for one in declarations:
        modules.update(
            task.function.__module__
            for task in one.queue.runnables.values()
            if isinstance(task, Task)
        )
    found = {
        id(value)
        for name in modules
        for value in list(getattr(sys.modules.get(name), "__dict__", {}).values())
    }
    queues = [
        one.queue
        for one in declarations
        if not found.isdisjoint(map(id, (one, *one.queue.runnables.values())))
    ]
    return sorted(queues, key=lambda queue: queue.name)


@cache
def _may_have_vtrr_queue() -> bool:
    """Return whether the project's apps or the package of its settings mention the class."""
    folders = [
        app.path
        for app in apps.get_app_configs()
        if app.name != "vtrr_django" and (has_tasks(app) or "site-packages" not in app.path)
    ]
    package = str(getattr(settings, "SETTINGS_MODULE", "")).partition(".")[0]
    folders += getattr(sys.modules.get(package), "__path__", ())
    for folder in map(Path, folders):
        for file in (*folder.glob("*.py"), *folder.glob("*/*.py")):
            with suppress(OSError):  # It is unreadable, or a broken link.
                if b"VTRRQueue" in file.read_bytes():
                    return True
    return False
