"""Warn about ``iterate()`` loops that can't resume correctly. Unclear cases are not reported."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from functools import cache

from django.core import checks

from vtrr_django.checks.loops.rules import find_problems
from vtrr_django.checks.loops.source import parse_file, task_bodies
from vtrr_django.checks.utils import declared_tasks
from vtrr_django.steps.source import looping_functions


def check_loops() -> Iterator[checks.CheckMessage]:
    """W030 to W032: A task's loop has a different result if the job resumes."""
    parse = cache(parse_file)
    for name, task, bind, base in declared_tasks():
        problems = set()
        with suppress(Exception):  # Source that can't be analyzed must not stop a command.
            for function in looping_functions(task):
                path = function.__code__.co_filename
                for body in task_bodies(function, parse(path), bind=bind, base=base):
                    problems |= {(path, *problem) for problem in find_problems(body)}
        for path, line, check_id, message, hint in sorted(problems):
            yield checks.Warning(f"{path}:{line}: {message}", hint=hint, obj=name, id=check_id)
