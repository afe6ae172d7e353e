"""Delay the jobs whose transaction may commit before the caller's other ones.

Such a job is stored with a delay, which ends once the others have committed. If one rolls back, or
the process dies, the delay expires: a job that finds no row fails visibly, but a dropped one can't.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from typing import Final

from django.db import Error

from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import Place, stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.enqueuing.base import BaseQueue, logger
from vtrr_django.queues.enqueuing.dispatch import delay_of, dispatch_on_commit
from vtrr_django.queues.limits.availability import guard
from vtrr_django.queues.unique.merging import PAUSES

SECONDS: Final = 60.0


def with_delay(job: NewJob) -> NewJob:
    """Return the job with a delay of at least ``SECONDS``."""
    return job if delay_of(job) > SECONDS else job._replace(delay=SECONDS, due_at=None)


class DelayedJobs:
    """Jobs that were just stored :func:`with_delay`. ``repeat`` enqueues unique ones again."""

    def __init__(
        self, queue: BaseQueue, jobs: Sequence[NewJob], repeat: Callable[[Sequence[NewJob]], None]
    ) -> None:
        self._queue, self._jobs, self._repeat = queue, jobs, repeat
        self._expires_at = time.monotonic() + SECONDS

    def release(self) -> None:
        """Give the jobs their own delays back, and send their triggers. Only log an outage."""
        by_delay, now = defaultdict(list), datetime.now(UTC)
        for job in self._jobs:
            if (delay := delay_of(job, now)) <= SECONDS:
                by_delay[max(0.0, delay)].append(job)
        try:
            for delay, jobs in by_delay.items():
                self._release(jobs, delay)
        except (StoreUnavailable, Error) as error:
            message, name = "New jobs of queue %s may start a minute late: %s", self._queue.name
            logger.warning(message, name, error, extra={"queue": name})

    def _release(self, jobs: Sequence[NewJob], delay: float) -> None:
        queue, engine = self._queue, self._queue.engine
        if locked := {job.id for job in jobs if stored_lock(job.payload)}:
            queue.locks.change_delays(locked, delay)
        if time.monotonic() > self._expires_at:
            return  # They may have run, and be waiting for a retry.
        due = [job for job in jobs if delay or job.id not in locked]
        with guard(engine):
            changed = _reschedule(engine, [job.id for job in due], delay)
        if (dispatcher := queue.dispatcher) is not None:
            dispatch_on_commit(dispatcher, [job for job in due if job.id in changed], None)
        # A request may have joined another job, which may have started too early.
        unique = [job.id for job in jobs if is_unique(job.msg_id) and job.id not in changed]
        if unique and (merged := queue.merged_into(unique)):
            self._repeat([job for job in jobs if job.id in merged])


def _reschedule(engine: Engine, ids: Sequence[str], delay: float) -> set[str]:
    """Return the jobs that were changed. Wait a moment for those that a merge has locked."""
    changed: set[str] = set()
    for pause in PAUSES:
        if not ids:
            break
        time.sleep(pause)
        places = dict.fromkeys(ids, Place.LAST)  # Unlike reschedule(), this changes no records.
        changed.update(engine.reschedule(ids, delay) if delay else engine.make_ready(places))
        states = engine.job_states(rest) if (rest := list(places.keys() - changed)) else {}
        ids = [job_id for job_id, state in states.items() if state is State.SCHEDULED]
    return changed
