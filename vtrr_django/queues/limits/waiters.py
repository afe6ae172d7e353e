"""Leave the jobs that wait for room out of a backlog's count, or they would wait for each other."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from itertools import islice
from typing import Final

from vtrr_django.domain.job import JobInfo, LeasedJob
from vtrr_django.domain.job.locks import lock_of
from vtrr_django.domain.job.room import ROOM_OPTION, request_in
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.engines.base import Engine

PAGE_SIZE: Final = 100

_REMOTE_LOCK: Final[ContextVar[str | None]] = ContextVar("vtrr_remote_waiter", default=None)


def kept_lock(options: object) -> str:
    """Return the name of the lock that a job keeps while it waits, or ""."""
    lock = lock_of(options)
    return lock.name if lock and lock.ordered else ""


def waiter_lock(job: LeasedJob | None) -> str | None:
    """Return :func:`kept_lock` of the enqueuing job, or None if it hasn't waited for room."""
    if job is None:
        return _REMOTE_LOCK.get()
    return kept_lock(job.options) if request_in(job.options) else None


@contextmanager
def for_remote_job(lock: str | None) -> Iterator[None]:
    """Enqueue for a remote worker's job, whose :func:`waiter_lock` is ``lock``."""
    token = _REMOTE_LOCK.set(lock)
    try:
        yield
    finally:
        _REMOTE_LOCK.reset(token)


def has_waiters(engine: Engine, key: str, number: int, lock: str) -> bool:
    """Return whether this many jobs in a backlog wait for room, in this backlog or any other.

    That includes the jobs that wait for their locks, or for ``lock``.
    """
    locks = {lock} - {""}

    def is_waiter(job: JobInfo) -> bool:
        options = load_options(job.payload) if locks or ROOM_OPTION in job.payload else {}
        if ROOM_OPTION in options:
            locks.update(filter(None, [kept_lock(options)]))
            return True
        return (needed := lock_of(options)) is not None and needed.name in locks

    for page in _pages(engine, State.READY, key):
        number -= (found := sum(map(is_waiter, page)))
        if number <= 0:
            return True
        if not found:
            break  # These jobs will make room, so a large backlog need not be read.
    left = sum(one.scheduled for one in engine.partitions(partition_key=key))
    if left < number:
        return False
    # Redis scans all tenants' scheduled jobs, so stop as soon as the answer is known.
    for job in islice((job for page in _pages(engine, State.SCHEDULED, key) for job in page), left):
        number, left = number - is_waiter(job), left - 1
        if number <= 0 or left < number:
            break
    return number <= 0


def _pages(engine: Engine, state: State, key: str) -> Iterator[list[JobInfo]]:
    after = None
    while True:
        page = engine.jobs(state, partition_key=key, after=after, limit=PAGE_SIZE)
        yield page.jobs
        if (after := page.next) is None:
            return
