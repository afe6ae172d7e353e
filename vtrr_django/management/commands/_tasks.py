"""The ``--task`` option of the commands that pause, resume, purge and requeue."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.core.management.base import CommandError, CommandParser

from vtrr_django.conf import task_backends
from vtrr_django.exceptions import ValidationError
from vtrr_django.management.commands._base import MultiQueueRunner
from vtrr_django.management.commands._options import (
    Repeatable,
    select_command_queues,
    select_queues,
    select_some_queues,
    values_of,
)
from vtrr_django.queues.by_task.names import (
    UnknownTask,
    check_unambiguous,
    find_declared_task,
    find_task,
    given_name,
)
from vtrr_django.queues.queue import Queue

Names = dict[Queue, list[str]]
"""The full names of the selected tasks, for each queue that has any."""


def add_task_argument(parser: CommandParser, help_text: str) -> None:
    """Add ``--task``."""
    help_text += " Without --queue, this selects the queues that have the task."
    parser.add_argument("--task", action=Repeatable, metavar="NAME", help=help_text)


def select_task_queues(options: dict[str, Any]) -> list[Queue]:
    """Return the queues that ``--queue`` names, or else those that have a task of ``--task``.

    That includes an unavailable queue which may have one, so that the command reports its error.
    """
    if not _tasks_select_queues(options):
        return select_some_queues(options["queue"])
    runner, names = _find_tasks(options)
    return [
        queue for queue in select_queues(None) if queue in names or queue not in runner.remaining
    ]


def for_each_task(
    options: dict[str, Any],
    action: Callable[[Queue, str], object],
    noun: str = "",
    verb: str = "done",
) -> None:
    """Call ``action`` for each task in each selected queue that has it, unless a name is wrong."""
    runner, names = _find_tasks(options)
    runner.run(lambda queue: [action(queue, name) for name in names.get(queue, ())], noun, verb)
    runner.raise_errors()


def _tasks_select_queues(options: dict[str, Any]) -> bool:
    names_queues = options["queue"] is not None or options.get("all_queues")
    has_tasks = options.get("task") not in (None, [])
    return has_tasks and not names_queues and len(select_queues(None)) > 1


def _find_tasks(options: dict[str, Any]) -> tuple[MultiQueueRunner, Names]:
    """Return a runner that has the errors of the search, and its result."""
    if infers_queues := _tasks_select_queues(options):
        runner = MultiQueueRunner(select_queues(None))
    else:
        runner = MultiQueueRunner(select_command_queues(options))
    names: Names = {}
    for task in values_of(options["task"]):
        with _as_command_error():
            found = _locate(runner, task) if infers_queues else _search(runner, task)
        for queue, name in found.items():
            if name not in names.setdefault(queue, []):
                names[queue].append(name)
    return runner, names


def _locate(runner: MultiQueueRunner, task: object) -> dict[Queue, str]:
    """Return the queues that have a task. A registered task needs no store."""
    queues, given = select_queues(None), given_name(task)
    declared = {queue: name for queue in queues if (name := find_declared_task(queue, task))}
    found = dict(declared) or _search(runner, task)
    found = {queue: name for queue, name in found.items() if name == given} or found
    check_unambiguous(given, set(found.values()))
    for own, name in declared.items():
        if own in found and own.resolve(name) is None and not own.holds_for:
            # This is a Django task, which using() can send to other queues.
            others = [
                one for one in runner.remaining if one not in found and _takes_django_tasks(one)
            ]
            elsewhere, _ = _search_in(runner, others, name)
            found |= {queue: name for queue in elsewhere if elsewhere[queue] == name}
    return found


def _takes_django_tasks(queue: Queue) -> bool:
    """Return whether a ``FairBackend`` allows a queue. An empty ``QUEUES`` allows all."""
    allowed = map(task_backends.declared_queues, task_backends.fair_backends())
    return any(not names or queue.name in names for names in allowed)


def _search(runner: MultiQueueRunner, task: object) -> dict[Queue, str]:
    """Return the available queues that know a task. Raise CommandError if none does."""
    found, problems = _search_in(runner, runner.remaining, task)
    if problems and not found:
        raise CommandError("\n".join([*problems, *runner.errors]))
    return found


def _search_in(
    runner: MultiQueueRunner, queues: list[Queue], task: object
) -> tuple[dict[Queue, str], list[str]]:
    found: dict[Queue, str] = {}
    problems: list[str] = []

    def find(queue: Queue) -> None:
        with _as_command_error():
            try:
                found[queue] = find_task(queue, task)
            except UnknownTask as error:
                problems.append(f"--task: {error.problem}")

    runner.run(find, queues=queues)
    return found, problems


@contextmanager
def _as_command_error() -> Iterator[None]:
    try:
        yield
    except ValidationError as error:
        raise CommandError(f"--task: {error.problem}") from error


def refuse_tenant(options: dict[str, Any]) -> None:
    """Raise CommandError if ``--task`` is combined with ``--tenant``."""
    if options.get("task") is not None and options["partition"] is not None:
        raise CommandError("A task is paused for all tenants, so omit --tenant or --task.")
