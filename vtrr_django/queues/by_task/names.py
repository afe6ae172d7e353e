"""Find the task that an operator means, and the other names that its jobs can have."""

from __future__ import annotations

import difflib
import time
from collections.abc import Collection, Iterator
from functools import cache
from typing import Final

from vtrr_django.conf import get_settings
from vtrr_django.db.store import Store
from vtrr_django.domain import integrations
from vtrr_django.domain.hints import question
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.task_pauses import TaskPauses
from vtrr_django.domain.values import check_task_name
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.by_task.pages import pages
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.stats.counts import OTHER_TASKS
from vtrr_django.tasks.discovery import load_tasks

SEARCH_SECONDS: Final = 2.0
"""How long to search each state's jobs for a task that is neither declared nor has run."""

MAX_SUGGESTIONS: Final = 3


class UnknownTask(ValidationError):
    """A queue has no task with the given name."""


def find_task(queue: BaseQueue, task: object, seconds: float | None = None) -> str:
    """Return the full name of a task, given the task, its name, or that without its module.

    ``seconds`` replaces ``SEARCH_SECONDS``.

    Raises:
        ValidationError: The name is ambiguous, or the queue doesn't know it.
    """
    if getattr(task, "queue_name", None) == queue.name:  # Django's tasks are not registered.
        return check_task_name(getattr(task, "module_path", None), "task")
    given = given_name(task)
    known: set[str] = set()
    for names in _known_names(queue, SEARCH_SECONDS if seconds is None else seconds):
        if found := _match(queue, given, names):
            return found
        known.update(names)
    raise UnknownTask("task", _describe_unknown(queue, given, known))


def find_declared_task(queue: BaseQueue, task: object) -> str | None:
    """Like :func:`find_task`, but only search the code, which needs no store. None if not found."""
    return _match(queue, given_name(task), _declared_names(queue))


def given_name(task: object) -> str:
    """Return the name of a task, or the validated text that stands for one."""
    given = getattr(task, "module_path", None) or getattr(task, "name", task)
    return check_task_name(given.strip() if isinstance(given, str) else given, "task")


def check_unambiguous(given: str, found: Collection[str]) -> None:
    """Raise a ValidationError if a name matches more than one full name."""
    if len(found) > 1:
        names = ", ".join(sorted(found))
        raise ValidationError(
            "task", f"{given!r} matches several tasks. Use one of these: {names}."
        )


def _match(queue: BaseQueue, given: str, names: Collection[str]) -> str | None:
    if given in names:
        return names_of(queue, given)[0]
    found = {names_of(queue, one)[0] for one in names if one.endswith(f".{given}")}
    check_unambiguous(given, found)
    return next(iter(found), None)


def _known_names(queue: BaseQueue, seconds: float) -> Iterator[Collection[str]]:
    """Yield names from each source, quickest first. Only the last ones need the database."""
    from vtrr_django.queues.stats.reader import StatisticsReader  # noqa: PLC0415 - it imports models

    paused = queue.engine.task_pauses().names
    yield {*paused, *_declared_names(queue), *_names_of_jobs(queue, seconds=0.0)}
    yield _names_of_jobs(queue, seconds)
    yield StatisticsReader(queue.name, Store(queue.config.database)).tasks(None).keys() - {
        OTHER_TASKS
    }
    yield unsent.task_names(queue)
    yield _names_of_failed_jobs(queue)


def _declared_names(queue: BaseQueue) -> set[str]:
    _load_tasks()
    names = {name for one in queue.runnables.values() for name in (one.name, *one.aliases)}
    if get_settings().django_tasks:
        names.update(integrations.django_tasks().declared_names(queue.name))
    if queue.holds_for:
        names.update(integrations.fair_tasks().routed_to(queue))
    return names


def _names_of_jobs(queue: BaseQueue, seconds: float) -> set[str]:
    """Read the first page of each state, and more for up to ``seconds``."""
    names: set[str] = set()
    for state in (State.LEASED, State.READY, State.SCHEDULED):
        deadline = time.monotonic() + seconds
        for page in pages(queue.engine, state):
            names.update(job.task_name for job in page.jobs)
            if time.monotonic() >= deadline:
                break
    return names


def _names_of_failed_jobs(queue: BaseQueue) -> set[str]:
    from vtrr_django.models import FailedJob  # noqa: PLC0415 - the apps may not be loaded on import

    queue.engine.archive()
    store = Store(queue.config.database)
    rows = FailedJob.objects.using(store.alias).filter(queue=queue.name)
    return store.with_retries(lambda: set(rows.values_list("task_name", flat=True).distinct()))


def closest_names(given: str, names: Collection[str]) -> list[str]:
    """Return the name itself if it is known, or else the most similar names."""
    if given in names:
        return [given]
    # A long module that all tasks share would make any of them seem close.
    functions = {name: name.rpartition(".")[2] for name in names}
    closest = difflib.get_close_matches(given.rpartition(".")[2], set(functions.values()), n=1)
    return sorted(name for name in names if functions[name] in closest)[:MAX_SUGGESTIONS]


def _describe_unknown(queue: BaseQueue, given: str, known: Collection[str]) -> str:
    problem = f"Queue {queue.name} has no task {given!r}."
    problem += question(closest_names(given, known))
    if queue.holds_for:
        problem += f" It only has the tasks that are sent to the Celery queue {queue.holds_for!r}."
    return problem


def names_of(queue: BaseQueue, task_name: str) -> tuple[str, ...]:
    """Return the current name of a job's task, followed by its aliases."""
    if queue.resolve(task_name) is None:
        _load_tasks()  # A web server may have imported only some of them.
    task = queue.resolve(task_name)
    return (task_name,) if task is None else (task.name, *task.aliases)


def is_paused(queue: BaseQueue, pauses: TaskPauses, task_name: str) -> bool:
    """Return whether a task was paused under any of its names."""
    return bool(pauses.names) and any(name in pauses.names for name in names_of(queue, task_name))


@cache
def _load_tasks() -> None:
    load_tasks(strict=False)
