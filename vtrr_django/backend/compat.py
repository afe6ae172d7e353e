"""Import the Tasks framework from Django 6, or from the django-tasks backport on Django 5.2."""

from __future__ import annotations

from importlib import import_module
from typing import Any

import django

PACKAGE = "django.tasks" if django.VERSION >= (6, 0) else "django_tasks"

try:
    task_backends: Any = import_module(PACKAGE).task_backends
except ImportError as error:
    raise ImportError(
        'On Django 5.2, FairBackend requires django-tasks. Install it with "pip install '
        'django-tasks" (the vtrr-django[tasks] extra).'
    ) from error

import_module(f"{PACKAGE}.checks")  # This registers the check that calls each backend's.
_base, _exceptions = import_module(f"{PACKAGE}.base"), import_module(f"{PACKAGE}.exceptions")

signals: Any = import_module(f"{PACKAGE}.signals")
BaseTaskBackend: Any = import_module(f"{PACKAGE}.backends.base").BaseTaskBackend
Task: Any = _base.Task
TaskContext: Any = _base.TaskContext
TaskError: Any = _base.TaskError
TaskResult: Any = _base.TaskResult
TaskResultStatus: Any = _base.TaskResultStatus
normalize_json: Any = _base.normalize_json
InvalidTask: Any = getattr(_exceptions, "InvalidTask", None) or _exceptions.InvalidTaskError
TaskResultDoesNotExist: Any = _exceptions.TaskResultDoesNotExist
