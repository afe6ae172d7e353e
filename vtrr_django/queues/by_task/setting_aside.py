"""Take the ready jobs of paused tasks out of their tenants' backlogs.

A worker that has leased such a job first sets aside those that follow it, so that a large backlog
takes few turns. It then releases the job, which keeps its place and rate, and sets that aside too.

Leases ignore paused tasks, because no index could skip their jobs.
"""

from __future__ import annotations

import time
from collections.abc import Sequence
from functools import partial
from typing import Final

from django.db import Error

from vtrr_django.domain.job import Cause, JobInfo, LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.job.locks import lock_of, stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.by_task.pages import PAGE_SIZE
from vtrr_django.queues.enqueuing.base import BaseQueue

TURN_SECONDS: Final = 0.1
"""How long a worker sets a tenant's jobs aside before it leases again."""

FRESH_SECONDS: Final = 2.0
"""A job that starts later than this after the process's last lease must read the pauses again."""

_FIRST_PAGE_SIZE: Final = 10


def is_outdated(engine: Engine) -> bool:
    """Return whether the paused tasks must be read again before a job starts."""
    return time.monotonic() > engine.pauses_read_at + FRESH_SECONDS


def end_leases(queue: BaseQueue, jobs: Sequence[LeasedJob]) -> dict[str, Outcome]:
    """Return outcomes for the jobs whose tasks are paused, by lease token.

    If the store is unavailable, the last known pauses apply.
    """
    engine = queue.engine
    try:
        if is_outdated(engine):
            engine.task_pauses()
    except (StoreUnavailable, Error) as error:
        engine.on_left_undone(error)
    paused = [job for job in jobs if is_paused(queue, engine.last_pauses, job.task_name)]
    by_tenant = {job.partition_key: job for job in paused}
    try:
        for job in by_tenant.values():
            _take_turn(queue, job, TURN_SECONDS / len(by_tenant))
    except (StoreUnavailable, Error) as error:
        engine.on_left_undone(error)
    release = partial(Outcome, kind=OutcomeKind.RELEASE, runtime=0.0, cause=Cause.PAUSED_TASK)
    return {job.token: release(job_id=job.id, token=job.token, job=job) for job in paused}


def _take_turn(queue: BaseQueue, job: LeasedJob, seconds: float) -> None:
    """Set aside the first jobs of a leased job's tenant, which then goes behind other tenants."""
    engine, key, size = queue.engine, job.partition_key, _FIRST_PAGE_SIZE
    started_at = time.monotonic()
    while set_aside(queue, engine.jobs(State.READY, partition_key=key, limit=size).jobs):
        size = min(5 * size, PAGE_SIZE)
        if time.monotonic() > started_at + seconds:
            break
    # Releasing the job refunds its turn, so the tenant would otherwise get every lease.
    cost = time.monotonic() - started_at if engine.config.cost == "runtime" else 1.0
    if (own := engine.standings([key], job).own) is not None:
        engine.advance(key, cost / own.share)


def set_aside(queue: BaseQueue, jobs: Sequence[JobInfo]) -> int:
    """Set aside those ready jobs whose tasks are paused, and return their number."""
    return _set_aside(queue, jobs, {job.id for job in jobs if stored_lock(job.payload)})


def set_aside_released(queue: BaseQueue, outcomes: Sequence[Outcome]) -> None:
    """Set aside the jobs of those saved outcomes that came from :func:`end_leases`."""
    if jobs := [one.job for one in outcomes if one.job and one.cause is Cause.PAUSED_TASK]:
        _set_aside(queue, jobs, {job.id for job in jobs if lock_of(job.options)})


def _set_aside(queue: BaseQueue, jobs: Sequence[JobInfo | LeasedJob], with_locks: set[str]) -> int:
    pauses = queue.engine.last_pauses
    if not (ids := [job.id for job in jobs if is_paused(queue, pauses, job.task_name)]):
        return 0
    done = queue.engine.set_aside(ids, pauses)
    queue.locks.removed([job_id for job_id in done if job_id in with_locks])
    return len(done)
