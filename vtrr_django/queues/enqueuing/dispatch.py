"""Send Celery triggers for new jobs, without importing Celery."""

from __future__ import annotations

import math
from collections.abc import Iterable
from datetime import UTC, datetime
from itertools import islice
from typing import Any, Protocol, cast

from django.db import connections

from vtrr_django.db.transactions import after_commit, pending_callbacks
from vtrr_django.domain import integrations
from vtrr_django.domain.job import NewJob
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.tasks.registry import TaskRegistry

MAX_WAKE_DELAY = 60
"""A job with a longer delay, in seconds, gets its trigger from the periodic reclaim."""

LOOK_BACK = 4
"""How many recent ``on_commit`` callbacks to search for a ``PendingDispatch``."""


class Dispatcher(Protocol):
    """Notifies workers of a queue's jobs. Its methods don't raise if the broker is unavailable."""

    @property
    def app(self) -> Any:
        """The Celery app that triggers go through."""

    def attach(self) -> None:
        """Register the queue's tasks. Raise ValueError if one of their names is taken."""

    def dispatch(self, count: int) -> int:
        """Send triggers for up to ``count`` ready jobs, and return the number sent."""

    def dispatch_waiting(self) -> int:
        """Send triggers for all ready jobs, and return the number sent."""

    def wake(self, delay: float) -> None:
        """Send a trigger for a job that is due in ``delay`` seconds."""

    def kill(self, job_id: str) -> None:
        """Ask the worker that is running a job to kill its process, for a forced stop."""


def load_dispatcher(queue: TaskRegistry) -> Dispatcher:
    """Create the object that sends Celery triggers for a queue that has a ``CELERY_QUEUE``."""
    try:
        return cast("Dispatcher", integrations.celery_dispatcher(queue))
    except ImportError as error:
        raise ConfigurationError(
            f"Queue {queue.name!r} has a CELERY_QUEUE, but Celery could not be imported: {error}. "
            'Install it with "pip install celery packaging" (the vtrr-django[celery] extra), or '
            f'set CELERY_QUEUE to None and run "manage.py vtrr_worker --queue {queue.name}".'
        ) from error


class PendingDispatch:
    """An ``on_commit`` callback that sends the triggers for a transaction's jobs."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        self.dispatcher = dispatcher
        self.ready = 0
        self.due: set[int] = set()
        # Django logs this attribute if the callback fails.
        self.__qualname__ = type(self).__qualname__

    def __call__(self) -> None:
        if self.ready:
            self.dispatcher.dispatch(self.ready)
        for delay in sorted(self.due):
            self.dispatcher.wake(delay)

    def add(self, jobs: Iterable[NewJob]) -> None:
        for job in jobs:
            delay = delay_of(job)
            if delay <= 0:
                self.ready += 1
            elif delay <= MAX_WAKE_DELAY:
                self.due.add(math.ceil(delay))


def dispatch_on_commit(dispatcher: Dispatcher, jobs: Iterable[NewJob], alias: str | None) -> None:
    """Send triggers for new jobs once database ``alias`` commits, or now if that is None.

    Enqueues in one transaction share a callback. If a rollback removes that callback, it also
    undoes the later enqueues that were added to it.
    """
    for callback in islice(pending_callbacks(connections[alias]), LOOK_BACK) if alias else ():
        if isinstance(callback, PendingDispatch) and callback.dispatcher is dispatcher:
            callback.add(jobs)
            return
    pending = PendingDispatch(dispatcher)
    pending.add(jobs)
    after_commit(alias, pending)


def delay_of(job: NewJob, now: datetime | None = None) -> float:
    """Return the seconds until a new job is due."""
    if job.delay is not None:
        return job.delay
    if job.due_at is not None:
        return (job.due_at - (now or datetime.now(UTC))).total_seconds()
    return 0.0
