"""List and delete waiting jobs one page at a time, which allows choosing among them.

A ``name`` selects one task, and a ``key`` one tenant. None selects all.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime
from typing import Final, NamedTuple

from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.job.progress import UNKNOWN_TIME
from vtrr_django.domain.job.states import State
from vtrr_django.queues.by_task.names import names_of
from vtrr_django.queues.by_task.pages import enqueue_times
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.inspect import InspectMixin
from vtrr_django.queues.run_now import end_retry_messages, tokens_of_retry_messages

_MAX_PASSES: Final = 3
"""Jobs can change their state during a pass. New ones can keep arriving, so there is a limit."""

_RETRY_DELAY: Final = 60.0
"""This keeps a job from starting between the end of its lease and its deletion."""


class FoundJob(NamedTuple):
    """What identifies a job. Its id alone can be used again."""

    id: str
    enqueued_at: datetime
    state: State


def waiting(queue: InspectMixin, name: str | None, key: str | None) -> Iterator[list[FoundJob]]:
    """Yield the jobs that :func:`purge` would delete, in chunks."""
    for rows in unsent.pages(queue, key, _names(queue, name)):
        yield [FoundJob(row.id, from_microseconds(row.created_at), State.READY) for row in rows]
    yield from _jobs(queue, name, key, State.SCHEDULED, State.READY)
    yield from map(list, _retry_messages(queue, name, key))


def count(queue: InspectMixin, name: str, key: str | None) -> int:
    """Count a task's waiting jobs."""
    return sum(map(len, waiting(queue, name, key)))


def count_running(queue: InspectMixin, name: str, key: str | None) -> int:
    """Count a task's leased jobs, which can return to the queue after a purge."""
    return sum(map(len, _jobs(queue, name, key, State.LEASED)))


def purge(
    queue: InspectMixin, name: str | None, key: str | None, covers: unsent.Covers = unsent.any_job
) -> Iterator[int]:
    """Delete the waiting jobs that ``covers`` accepts, and yield their number for each chunk."""
    engine = queue.engine
    yield unsent.purge(queue, key, _names(queue, name), covers)
    for _ in range(_MAX_PASSES):
        has_found = False
        # Scheduled jobs come first, or a lock would pass to one of them.
        for jobs in _jobs(queue, name, key, State.SCHEDULED, State.READY):
            ids = [job.id for job in jobs if covers(job.id, job.enqueued_at)]
            has_found |= bool(ids)
            yield len(engine.cancel(ids)) if ids else 0
        if not has_found:
            break
    for found in _retry_messages(queue, name, key):
        if tokens := {job.id: found[job] for job in found if covers(job.id, job.enqueued_at)}:
            end_retry_messages(queue, tokens, _RETRY_DELAY)
            yield len(engine.cancel(list(tokens)))


def _names(queue: InspectMixin, name: str | None) -> tuple[str, ...]:
    return () if name is None else names_of(queue, name)


def _jobs(
    queue: InspectMixin, name: str | None, key: str | None, *states: State
) -> Iterator[list[FoundJob]]:
    names = _names(queue, name)
    for state in states:
        for times in enqueue_times(queue.engine, state, key, names):
            yield [FoundJob(job_id, at or UNKNOWN_TIME, state) for job_id, at in times.items()]


def _retry_messages(
    queue: InspectMixin, name: str | None, key: str | None
) -> Iterator[dict[FoundJob, str]]:
    """Yield the tokens of a task's jobs that are only leased while they wait for a Celery retry.

    The purge of a whole queue or tenant leaves them, because its statistics count them as running.
    """
    if name is not None and queue.config.celery_queue:
        for jobs in filter(None, _jobs(queue, name, key, State.LEASED)):
            tokens = tokens_of_retry_messages(queue, [job.id for job in jobs])
            yield {job: tokens[job.id] for job in jobs if job.id in tokens}
