"""Warn about ``iterate()`` loops that can't resume correctly. Unclear cases are not reported."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import suppress
from functools import cache
from typing import Any

from django.apps import apps
from django.core import checks

from vtrr_django.checks.loops.rules import find_problems
from vtrr_django.checks.loops.source import parse_file, task_bodies
from vtrr_django.conf.task_backends import BACKPORT
from vtrr_django.queues.registry import known_queues
from vtrr_django.steps.source import looping_functions
from vtrr_django.tasks.task import Handler, Task


def check_loops() -> Iterator[checks.CheckMessage]:
    """W030 to W032: A task's loop has a different result if the job resumes."""
    parse = cache(parse_file)
    for name, task, bind, base in _tasks():
        problems = set()
        with suppress(Exception):  # Source that can't be analyzed must not stop a command.
            for function in looping_functions(task):
                path = function.__code__.co_filename
                for body in task_bodies(function, parse(path), bind=bind, base=base):
                    problems |= {(path, *problem) for problem in find_problems(body)}
        for path, line, check_id, message, hint in sorted(problems):
            yield checks.Warning(f"{path}:{line}: {message}", hint=hint, obj=name, id=check_id)


def _tasks() -> Iterator[tuple[str, Any, bool, object]]:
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
