"""The two packages that provide the Tasks framework: Django 6, and the django-tasks backport.

On Django 6, a project can use both. Each has its own classes, exceptions and signals.
"""

from __future__ import annotations

import inspect
import sys
from functools import cache
from importlib import import_module
from typing import Any

import django

from vtrr_django.conf.task_backends import BACKPORT, outdated_backport

DJANGO = "django.tasks"


class Framework:
    """The parts of one package. Raises ImportError if that is missing or too old."""

    def __init__(self, package: str) -> None:
        try:
            root = import_module(package)
        except ImportError as error:
            raise ImportError(
                'On Django 5.2, FairBackend requires django-tasks. Install it with "pip install '
                'django-tasks" (the vtrr-django[tasks] extra).'
            ) from error
        if package == BACKPORT and (problem := outdated_backport()):
            raise ImportError(problem)
        self.package = package
        self.task_backends: Any = root.task_backends
        self.base: Any = import_module(f"{package}.base")
        self.signals: Any = import_module(f"{package}.signals")
        self.exceptions: Any = import_module(f"{package}.exceptions")
        self.BaseTaskBackend: Any = import_module(f"{package}.backends.base").BaseTaskBackend
        invalid = "InvalidTaskError" if package == BACKPORT else "InvalidTask"
        self.InvalidTask: Any = getattr(self.exceptions, invalid)


get_framework = cache(Framework)

DEFAULT = get_framework(DJANGO if django.VERSION >= (6, 0) else BACKPORT)
import_module(f"{DEFAULT.package}.checks")  # This registers the check that calls each backend's.


def task_package(value: object) -> str | None:
    """Return the package that a task belongs to, or None if the value is not a task."""
    for package in (DJANGO, BACKPORT):  # isinstance() would evaluate a lazy object.
        if issubclass(type(value), getattr(sys.modules.get(f"{package}.base"), "Task", ())):
            return package
    return None


def framework_of(task: object) -> Framework:
    """Return the framework that a task belongs to."""
    return get_framework(task_package(task) or DEFAULT.package)


def calling_package() -> str:
    """Return the package whose ``task_backends`` is creating a backend.

    Both read ``settings.TASKS`` and pass the same arguments, so only the stack shows this.
    """
    frame = inspect.currentframe()
    while frame is not None:
        if (name := frame.f_globals.get("__name__")) in (DJANGO, BACKPORT):
            return str(name)
        frame = frame.f_back
    return DEFAULT.package
