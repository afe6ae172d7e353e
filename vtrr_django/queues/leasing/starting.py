"""Decide whether a leased job may start, or waits for its lock, an identical job or for room."""

from __future__ import annotations

from dataclasses import replace
from functools import partial

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.job.locks import HELD_REASON, HOLD_SECONDS, lock_of
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.execution.error_text import describe_exception, reason
from vtrr_django.execution.outcomes import UNKNOWN_TASK_DELAY
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.leasing.room import check_room
from vtrr_django.queues.unique.merging import set_options
from vtrr_django.queues.unique.starting import start_unique
from vtrr_django.tasks.locks import lock_options
from vtrr_django.tasks.task import BaseTask


def start(queue: BaseQueue, job: LeasedJob, runnable: BaseTask | None) -> LeasedJob | Outcome:
    """Return the job with its current options, or the outcome that keeps it from starting."""
    started = _take_turn(queue, job, runnable)
    return started if isinstance(started, Outcome) else check_room(queue, started)


def _take_turn(queue: BaseQueue, job: LeasedJob, runnable: BaseTask | None) -> LeasedJob | Outcome:
    if lock_of(job.options) is None and not (runnable and runnable.has_lock):
        return start_unique(queue.engine, job)
    end = partial(Outcome, job_id=job.id, token=job.token, runtime=0.0, has_lock=True)
    try:
        with repeatable():
            started = _start_with_lock(queue, _with_declared_lock(queue, job, runnable))
    except ValidationError as error:
        return end(kind=OutcomeKind.FAIL, before_start=True, **describe_exception(error))
    except StoreUnavailable as error:  # On Redis, jobs without a lock don't need the database.
        queue.engine.on_left_undone(error)
        return end(kind=OutcomeKind.SNOOZE, delay=UNKNOWN_TASK_DELAY, reason=reason(error))
    return started or end(kind=OutcomeKind.SNOOZE, delay=HOLD_SECONDS, reason=HELD_REASON)


def _with_declared_lock(queue: BaseQueue, job: LeasedJob, runnable: BaseTask | None) -> LeasedJob:
    """Add the task's lock to a job from a process that didn't know it, such as an older release."""
    if lock_of(job.options) is not None:
        return job
    options = lock_options(runnable, job.args, job.kwargs, {})
    set_options(queue.engine, job.id, options)
    return replace(job, options={**(job.options or {}), **options})


def _start_with_lock(queue: BaseQueue, job: LeasedJob) -> LeasedJob | Outcome | None:
    # The lock comes first, because requests can be merged into a unique job until it starts.
    if (lock := lock_of(job.options)) and not queue.locks.acquire(job, lock):
        return None
    started = start_unique(queue.engine, job)
    if isinstance(started, Outcome):  # The identical job may be waiting for this lock.
        queue.locks.give_up(job)
    return started
