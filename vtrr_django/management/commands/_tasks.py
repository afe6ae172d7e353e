"""The ``--task`` option of the commands that pause, resume and purge."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.exceptions import ValidationError
from vtrr_django.management.commands._base import MultiQueueRunner
from vtrr_django.management.commands._options import Repeatable, values_of
from vtrr_django.queues.by_task.names import UnknownTask, find_task
from vtrr_django.queues.queue import Queue


def add_task_argument(parser: CommandParser, help_text: str) -> None:
    """Add ``--task``."""
    parser.add_argument("--task", action=Repeatable, metavar="NAME", help=help_text)


def select_task(queue: Queue, task: object) -> str:
    """Return a task's full name, or raise CommandError."""
    try:
        return find_task(queue, task)
    except ValidationError as error:
        raise CommandError(f"--task: {error.problem}") from error


def for_each_task(
    runner: MultiQueueRunner, options: dict[str, Any], action: Callable[[Queue, str], object]
) -> None:
    """Call ``action`` for each task in each queue that has it, unless a name is wrong."""
    tasks = values_of(options["task"])
    names: dict[Queue, list[str]] = {}
    problems: dict[object, list[str]] = {task: [] for task in tasks}
    known = set()

    def find(queue: Queue) -> None:
        for task in tasks:
            try:
                names.setdefault(queue, []).append(find_task(queue, task))
            except UnknownTask as error:
                problems[task].append(error.problem)
            except ValidationError as error:
                raise CommandError(f"--task: {error.problem}") from error
            else:
                known.add(task)

    runner.run(find)
    if unknown := [problem for task in tasks if task not in known for problem in problems[task]]:
        raise CommandError("\n".join(f"--task: {problem}" for problem in unknown))
    runner.run(lambda queue: [action(queue, name) for name in dict.fromkeys(names[queue])])
    runner.raise_errors()


def refuse_tenant(options: dict[str, Any]) -> None:
    """Raise CommandError if ``--task`` is combined with ``--tenant``."""
    if options.get("task") is not None and options["partition"] is not None:
        raise CommandError("A task is paused for all tenants, so omit --tenant or --task.")
