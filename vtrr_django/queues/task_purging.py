"""Count and delete the waiting jobs of one task."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from vtrr_django.domain.job.states import State
from vtrr_django.queues import unsent
from vtrr_django.queues.by_task.names import names_of
from vtrr_django.queues.by_task.pages import pages
from vtrr_django.queues.inspect import InspectMixin
from vtrr_django.queues.run_now import end_retry_messages, tokens_of_retry_messages

_MAX_PASSES: Final = 3
"""Jobs can change their state during a pass. New ones can keep arriving, so there is a limit."""

_RETRY_DELAY: Final = 60.0
"""This keeps a job from starting between the end of its lease and its deletion."""


def count(queue: InspectMixin, name: str, key: str | None) -> Iterator[int]:
    """Yield the number of a task's waiting jobs in each chunk. A ``key`` selects one tenant."""
    yield unsent.count(queue, key, names_of(queue, name))
    yield from map(len, _ids(queue, name, key, State.SCHEDULED, State.READY))
    yield from map(len, _retry_messages(queue, name, key))


def count_running(queue: InspectMixin, name: str, key: str | None) -> int:
    """Count a task's leased jobs, which can return to the queue after a purge."""
    return sum(map(len, _ids(queue, name, key, State.LEASED)))


def purge(queue: InspectMixin, name: str, key: str | None) -> Iterator[int]:
    """Delete a task's waiting jobs, and yield their number for each chunk."""
    engine = queue.engine
    yield unsent.purge(queue, key, names_of(queue, name))
    for _ in range(_MAX_PASSES):
        has_found = False
        # Scheduled jobs come first, or a lock would pass to one of them.
        for ids in _ids(queue, name, key, State.SCHEDULED, State.READY):
            has_found |= bool(ids)
            yield len(engine.cancel(ids)) if ids else 0
        if not has_found:
            break
    for tokens in _retry_messages(queue, name, key):
        end_retry_messages(queue, tokens, _RETRY_DELAY)
        yield len(engine.cancel(list(tokens)))


def _ids(queue: InspectMixin, name: str, key: str | None, *states: State) -> Iterator[list[str]]:
    names = names_of(queue, name)
    for state in states:
        for page in pages(queue.engine, state, key):
            yield [job.id for job in page.jobs if job.task_name in names]


def _retry_messages(queue: InspectMixin, name: str, key: str | None) -> Iterator[dict[str, str]]:
    """Yield the tokens of the jobs that are only leased while they wait for a Celery retry."""
    if queue.config.celery_queue:
        for ids in filter(None, _ids(queue, name, key, State.LEASED)):
            if tokens := tokens_of_retry_messages(queue, ids):
                yield tokens
