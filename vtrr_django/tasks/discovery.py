"""Import the tasks.py of each installed app."""

from __future__ import annotations

import logging
from functools import cache
from importlib import import_module, metadata
from pathlib import Path

from django.apps import AppConfig, apps
from django.utils.module_loading import module_has_submodule

logger = logging.getLogger("vtrr_django.tasks")

_failed: set[str] = set()
"""The apps whose error has been logged."""


def load_tasks(*, strict: bool = True) -> None:
    """Import all tasks. Raise a module's error, unless it belongs to an unrelated package.

    Without ``strict``, every error is only logged, as a module may only be importable on workers.
    """
    for app in apps.get_app_configs():
        if app.name in _failed and (not strict or is_unrelated(app)):
            continue
        try:
            import_tasks(app)
        except (Exception, SystemExit) as error:
            if is_unrelated(app):
                effect = "which is skipped because its package doesn't use vtrr_django"
            elif strict:
                raise
            else:
                effect = "so any schedules in it are ignored"
            _failed.add(app.name)
            logger.warning("Could not import %s.tasks, %s: %r", app.name, effect, error)


def import_tasks(app: AppConfig) -> None:
    """Import an app's tasks.py, if it has one."""
    if has_tasks(app):
        import_module(f"{app.name}.tasks")


@cache
def has_tasks(app: AppConfig) -> bool:
    """Return whether an app has a tasks module, without importing it."""
    return module_has_submodule(app.module, "tasks")


@cache
def is_unrelated(app: AppConfig) -> bool:
    """Return whether an app is part of an installed package whose code never mentions ours.

    Its location proves nothing, because the project itself may be installed with pip.
    """
    folder = Path(app.path).resolve()
    for name in metadata.packages_distributions().get(app.name.partition(".")[0], ()):
        package = metadata.distribution(name)
        if package.read_text("RECORD") is None:
            continue  # This is a source tree's metadata.
        files = [Path(one.locate()).resolve() for one in package.files or () if one.suffix == ".py"]
        if any(file.is_relative_to(folder) for file in files):
            return not any(b"vtrr_django" in one.read_bytes() for one in files if one.is_file())
    return False
