"""Count and delete the waiting jobs of one task."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vtrr_django.core.base import BaseQueue
from vtrr_django.domain.job.states import State
from vtrr_django.queues import unsent
from vtrr_django.queues.by_task.names import names_of
from vtrr_django.queues.by_task.pages import pages

_MAX_PASSES: Final = 3
"""Jobs can change their state during a pass. New ones can keep arriving, so there is a limit."""


def count(queue: BaseQueue, name: str, key: str | None) -> Iterator[int]:
    """Yield the number of a task's waiting jobs in each chunk. A ``key`` selects one tenant."""
    yield unsent.count(queue, key, names_of(queue, name))
    yield from map(len, _waiting_ids(queue, name, key))


def purge(queue: BaseQueue, name: str, key: str | None) -> Iterator[int]:
    """Delete a task's waiting jobs, and yield their number for each chunk."""
    yield unsent.purge(queue, key, names_of(queue, name))
    for _ in range(_MAX_PASSES):
        has_found = False
        for ids in _waiting_ids(queue, name, key):
            has_found |= bool(ids)
            yield len(queue.engine.cancel(ids)) if ids else 0
        if not has_found:
            return


def _waiting_ids(queue: BaseQueue, name: str, key: str | None) -> Iterator[list[str]]:
    """Yield ids for each page. Scheduled jobs come first, or a lock would pass to one of them."""
    names = names_of(queue, name)
    for state in (State.SCHEDULED, State.READY):
        for page in pages(queue.engine, state, key):
            yield [job.id for job in page.jobs if job.task_name in names]
