"""Decide whether a search term is a task's name, which means only that task, or part of one."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from vtrr_django.domain.values import check_task_name
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.by_task.names import (
    UnknownTask,
    check_unambiguous,
    find_declared_task,
    find_task,
    names_of,
)
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.registry import known_queues

SEARCH_SECONDS: Final = 0.25
"""How long to search each state's jobs for a name. Every search for part of one takes that long."""


class TaskTerm(NamedTuple):
    """What was typed, and the named task's full name and aliases. Without those, it is a part."""

    text: str = ""
    names: tuple[str, ...] = ()

    @property
    def full_text(self) -> str:
        """The task's full name, or the part. Links and confirmations use this."""
        return self.names[0] if self.names else self.text

    def match(self, task_name: str) -> bool:
        if self.names:
            return task_name in self.names
        return self.text.casefold() in task_name.casefold()


def read_task_term(queue: Queue, text: str) -> TaskTerm:
    """Recognize the names that pausing a task accepts.

    Raises:
        ValidationError: Several tasks have this name.
        StoreUnavailable: The task is not declared, and the store or the database is unavailable.
    """
    if _is_valid_name(text := text.strip()):
        with suppress(UnknownTask):
            return TaskTerm(text, names_of(queue, find_task(queue, text, SEARCH_SECONDS)))
    return TaskTerm(text)


def read_history_term(queues: Sequence[Queue], text: str, seen: Collection[str]) -> TaskTerm:
    """Like :func:`read_task_term`, for the history of some queues, which has the tasks ``seen``.

    The stores are only queried if the text would otherwise match part of a name.
    """
    if not _is_valid_name(text):
        return TaskTerm(text)
    found = [name for queue in queues if (name := find_declared_task(queue, text))]
    # The tasks that are registered on other queues don't compete for a short name.
    registered = {name for queue in known_queues() for name in queue.runnables}
    found += [name for name in seen if name.endswith(f".{text}") and name not in registered]
    found += [text] if text in seen else []
    if not found and any(map(TaskTerm(text).match, seen)):
        found = [name for queue in queues for name in read_task_term(queue, text).names[:1]]
    tasks = {_all_names(queues, name) for name in ([text] if text in found else found)}
    check_unambiguous(text, [names[0] for names in tasks])
    return TaskTerm(text, next(iter(tasks), ()))


def _all_names(queues: Sequence[Queue], name: str) -> tuple[str, ...]:
    return max((names_of(queue, name) for queue in queues), key=len, default=(name,))


def _is_valid_name(text: str) -> bool:
    try:
        check_task_name(text, "task")
    except ValidationError:
        return False
    return True
