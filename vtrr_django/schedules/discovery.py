"""Import the project's tasks in processes that only need its schedules."""

from __future__ import annotations

import logging
from functools import cache
from importlib import import_module

from django.apps import apps
from django.utils.module_loading import module_has_submodule

logger = logging.getLogger("vtrr_django.schedules")


def load_schedules() -> None:
    """Import each app's tasks.py once. It may only be importable on workers, so log any error."""
    for app in apps.get_app_configs():
        if _has_tasks(app.name):
            _import(f"{app.name}.tasks")


@cache
def _has_tasks(app: str) -> bool:
    return module_has_submodule(import_module(app), "tasks")


@cache
def _import(name: str) -> None:
    try:
        import_module(name)
    except (Exception, SystemExit) as error:  # noqa: BLE001 - a module can raise anything
        logger.warning("Could not import %s, so any schedules in it are ignored: %r", name, error)
