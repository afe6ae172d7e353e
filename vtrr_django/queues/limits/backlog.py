"""Apply ``PARTITION_BACKLOG``. Concurrent enqueues can exceed it, because it locks no rows."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from django.db import DEFAULT_DB_ALIAS

from vtrr_django.db.other_transactions import deciding_transactions
from vtrr_django.domain.context.current_batch import OPEN_BATCH
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.room import RoomRequest
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import MAX_INT32, check_integer
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import QuotaExceeded, StoreUnavailable
from vtrr_django.execution.enqueued import ENQUEUED, refused
from vtrr_django.queues.limits import availability
from vtrr_django.queues.limits.pending import JobIndex, pending_jobs
from vtrr_django.queues.limits.settings import read_setting
from vtrr_django.queues.limits.successors import is_successor
from vtrr_django.queues.limits.unsent import count_recorded, count_stored, has_key, known_ids
from vtrr_django.queues.limits.waiters import has_waiters, waiter_lock
from vtrr_django.queues.limits.waiting import waiting_jobs
from vtrr_django.queues.unique.drafts import open_drafts

COUNT_MARGIN: Final = 10_000
"""How many jobs to count beyond the limit. A backlog that predates its limit can be any size."""

_check_limit = partial(check_integer, minimum=0, maximum=MAX_INT32)


def check_backlog(engine: Engine, jobs: Sequence[NewJob]) -> None:
    """Raise QuotaExceeded if these jobs would take a tenant over its limit."""
    if engine.config.partition_backlog is None:
        return
    engine.lock_for_writing()
    limits = read_limits(engine.config, {job.partition_key: None for job in jobs})
    if errors := compare_backlogs(engine, jobs, limits, current_job()):
        raise refused(errors[0])
    if (block := OPEN_BATCH.get()) is None or not block.is_open:  # It checks again when it ends.
        record_uncommitted(engine, jobs)


def record_uncommitted(engine: Engine, jobs: Sequence[NewJob]) -> None:
    """Record the room that a running job uses in a transaction, which a refusal would roll back."""
    if (enqueued := ENQUEUED.get()) is None:
        return
    if commit := enqueued.transaction(deciding_transactions(DEFAULT_DB_ALIAS), DEFAULT_DB_ALIAS):
        new = Counter(job.partition_key for job in jobs)
        if any(map(has_key, jobs)):
            new = _count_new(engine, jobs, JobIndex())
        enqueued.reserve(engine.name, new, commit)


def must_wait_for_room(engine: Engine, request: RoomRequest, lock: str) -> bool:
    """Return whether a waiting job's new jobs don't fit yet. If they never can, it must fail."""
    key = request.partition_key
    limits = read_limits(engine.config, [key])
    if key not in limits or request.jobs > limits[key]:
        return False
    excess = _count_waiting(engine, limits, JobIndex())[key] + request.jobs - limits[key]
    return excess > 0 and not has_waiters(engine, key, excess, lock)


def read_limits(config: QueueConfig, keys: Iterable[str]) -> dict[str, int]:
    """Return ``PARTITION_BACKLOG`` for each tenant that has one, calling it if it is a function."""
    limits = read_setting("PARTITION_BACKLOG", config.partition_backlog, keys, _check_limit)
    return {key: limit for key, limit in limits.items() if limit is not None}


def compare_backlogs(
    engine: Engine,
    jobs: Sequence[NewJob],
    limits: Mapping[str, int],
    parent: LeasedJob | None = None,
) -> list[QuotaExceeded]:
    """Return an exception for each tenant that these jobs would take over its backlog limit.

    ``parent`` is the running job that is enqueuing them. It may exceed the limit by one job. If it
    has waited for room, the other jobs that wait for room don't count.
    """
    if not limits:
        return []
    # Jobs in the default database never wait for its commit.
    index = (
        JobIndex() if engine.transaction_alias == DEFAULT_DB_ALIAS else pending_jobs(engine.name)
    )
    counts = _count_waiting(engine, limits, index)
    if in_memory := waiting_jobs(engine.name).index:
        index = in_memory
        counts = {key: counts[key] + index.tenants[key] for key in limits}
    requested = Counter(job.partition_key for job in jobs)
    full = {key for key in limits if counts[key] + requested[key] > limits[key]}
    if not full:
        return []
    new = _count_new(engine, [job for job in jobs if job.partition_key in full], index)
    errors = [
        QuotaExceeded(engine.name, key, limits[key], counts[key], number)
        for key, number in new.items()
        if counts[key] + number > limits[key]
    ]
    if (lock := waiter_lock(parent)) is not None:
        errors = [error for error in errors if not _fits_without_waiters(engine, error, lock)]
    return [] if errors and is_successor(parent, [job.id for job in jobs]) else errors


def _fits_without_waiters(engine: Engine, error: QuotaExceeded, lock: str) -> bool:
    excess = error.count + error.requested - error.limit
    if error.requested > error.limit:
        return False
    try:
        return has_waiters(engine, error.partition_key, excess, lock)
    except StoreUnavailable:
        return False


def _count_waiting(engine: Engine, limits: Mapping[str, int], index: JobIndex) -> dict[str, int]:
    """Count each tenant's stored jobs, and those in ``index``.

    While Redis accepts no jobs, their records count instead. Those include running jobs.
    """
    keys = list(limits)
    count = partial(engine.count_waiting, keys, max(limits.values()) + COUNT_MARGIN)
    if engine.is_reliable:
        try:
            stored = count_stored(engine, count)
        except StoreUnavailable:
            return count_recorded(engine, keys)
        if availability.is_full(engine):
            return count_recorded(engine, keys)
    else:
        stored = count()
    repeats = drafts.repeats if (drafts := open_drafts(engine)) else Counter()
    return {key: stored[key] + index.tenants[key] - repeats[key] for key in keys}


def _count_new(engine: Engine, jobs: Sequence[NewJob], index: JobIndex) -> Counter[str]:
    """Count each tenant's jobs that duplicate no stored job, none in ``index``, nor each other."""
    new: Counter[str] = Counter()
    for job, stored in zip(jobs, known_ids(engine, jobs), strict=True):
        size = len(index)
        index.get_or_add(job, stored)
        if len(index) > size:
            new[job.partition_key] += 1
    return new
