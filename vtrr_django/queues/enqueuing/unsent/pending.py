"""Find, count and cancel the jobs that their store doesn't have yet, even if Redis is down.

They only have a record, or wait in this thread for a transaction on another database.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from itertools import chain
from typing import TYPE_CHECKING, Final, NamedTuple

from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.receipts import Fate, RecordName
from vtrr_django.domain.job.status import JobStatus, new_job_status
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.exceptions import DataRejected, StoreUnavailable
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.limits.availability import guard
from vtrr_django.queues.limits.unsent import job_records, redis_records
from vtrr_django.queues.limits.waiting import waiting_jobs

if TYPE_CHECKING:
    from django.db.models import QuerySet

    from vtrr_django.engines.shared.record_format import Row
    from vtrr_django.models import JobRecord

OVERDUE_SECONDS: Final = 30

_MAX_CHECKED: Final = 5000
"""How many records a count compares with Redis. Maintenance settles them within seconds."""

Covers = Callable[[str, datetime], bool]
"""Takes a job's id and the time of its enqueue, and returns whether to purge the job."""


def any_job(job_id: str, enqueued_at: datetime) -> bool:
    """Accept every job."""
    return True


class Overdue(NamedTuple):
    """The number of jobs that have been unsent for too long, and the age of the oldest."""

    jobs: int
    seconds: float


def unsent_rows(queue: BaseQueue, ids: Sequence[str]) -> list[Row]:
    """Return the records of those of these jobs that the queue's store lacks."""
    engine = queue.engine
    rows = [row for row in job_records(engine).find(ids) if row.returned_id == row.id]
    rows = [row for row in rows if row.is_for(engine.store_id)]
    if (redis := redis_records(engine)) is None:
        return rows
    with suppress(StoreUnavailable), guard(engine):
        fates = zip(rows, redis.receipts.read([row.name for row in rows]), strict=True)
        return [row for row, fate in fates if fate is Fate.MISSING]
    return [row for row in rows if not row.is_confirmed]


def find(queue: BaseQueue, job_id: str) -> JobStatus | None:
    """Return a job if it is unsent. Call this before looking in Redis, where jobs go from here."""
    waiting = waiting_jobs(queue.name)
    if (new := waiting.index.get(job_id)) is not None:
        return new_job_status(new, queue.name, "waiting", waiting.since)
    return _find_record(queue, job_id) if queue.engine.config.reliable_enqueue else None


def _find_record(queue: BaseQueue, job_id: str) -> JobStatus | None:
    engine, found = queue.engine, []
    with suppress(StoreUnavailable), guard(engine):
        if engine.live_ids([job_id]):
            return None
    with suppress(StoreUnavailable):  # Redis may still know the job.
        found = unsent_rows(queue, [job_id])
    if not found:
        return None
    enqueued_at = from_microseconds(found[0].created_at)
    with suppress(StoreUnavailable), guard(engine):
        stored = engine.find(job_id)  # Redis may have lost its receipt after it had ended.
        if stored and (stored.finished_at is None or stored.finished_at >= enqueued_at):
            return None
    try:
        job = found[0].load().job
    except DataRejected:
        return None
    return new_job_status(job, queue.name, "waiting", enqueued_at)


def tenants(queue: BaseQueue, ids: Sequence[str]) -> dict[str, str]:
    """Return the tenants of those jobs that are unsent, by id."""
    waiting = filter(None, map(waiting_jobs(queue.name).index.get, ids))
    found = {job.id: job.partition_key for job in waiting}
    if queue.engine.config.reliable_enqueue:
        with suppress(StoreUnavailable):  # As in cancel().
            found |= {row.id: row.partition_key for row in unsent_rows(queue, ids)}
    return found


def task_names(queue: BaseQueue) -> list[str]:
    """Return the tasks that may have unsent jobs."""
    if not queue.engine.config.reliable_enqueue:
        return []
    rows = job_records(queue.engine)
    possible = rows.possibly_unsent(with_confirmed=_may_have_lost_jobs(queue))
    return rows.read(possible.values_list("task_name", flat=True).distinct())


def pages(
    queue: BaseQueue, partition_key: str | None, tasks: Collection[str]
) -> Iterator[list[Row]]:
    """Yield the unsent jobs of a tenant, or of all tenants, optionally only of some tasks."""
    if queue.engine.config.reliable_enqueue:
        rows, has_lost = job_records(queue.engine), _may_have_lost_jobs(queue)
        possible = rows.possibly_unsent(partition_key, tasks, with_confirmed=has_lost)
        for ids in chunked(rows.read(possible.values_list("id", flat=True)), MAX_KEYS):
            yield unsent_rows(queue, ids)


def count(queue: BaseQueue, partition_key: str | None) -> int:
    """Count the unsent jobs of a tenant, or of all tenants."""
    if not queue.engine.config.reliable_enqueue:
        return 0
    rows, has_lost = job_records(queue.engine), _may_have_lost_jobs(queue)
    return _measure(queue, rows.possibly_unsent(partition_key, with_confirmed=has_lost))[0]


def overdue(queue: BaseQueue, *, is_up: bool) -> Overdue:
    """Count the old jobs that are still unsent. Unless the store ``is_up``, those that may be."""
    records, has_lost = job_records(queue.engine), is_up and _may_have_lost_jobs(queue)
    now, oldest = records.oldest_unconfirmed()
    limit = now - OVERDUE_SECONDS * SECOND
    if not has_lost and (oldest is None or oldest >= limit):
        return Overdue(0, 0.0)
    old = records.possibly_unsent(with_confirmed=has_lost).filter(created_at__lt=limit)
    jobs, oldest = _measure(queue, old, is_up=is_up)
    return Overdue(jobs, (now - oldest) / SECOND if jobs else 0.0)


def _may_have_lost_jobs(queue: BaseQueue) -> bool:
    """Return whether Redis has restarted or lost data, and no maintenance has dealt with that."""
    if (redis := redis_records(queue.engine)) is not None:
        with suppress(StoreUnavailable), guard(queue.engine):
            return redis.verifier.doubts_confirmed_jobs()
    return False


def _measure(queue: BaseQueue, rows: QuerySet[JobRecord], *, is_up: bool = True) -> tuple[int, int]:
    """Count those records that Redis lacks, and return their earliest microseconds."""
    engine = queue.engine
    records = job_records(engine)
    count, oldest = records.count_left(rows)
    pushed = records.pushed_names(rows, _MAX_CHECKED) if redis_records(engine) else {}
    names: Sequence[RecordName] = list(pushed)
    if names and is_up:
        with suppress(StoreUnavailable), guard(engine):
            fates = zip(names, engine.records.receipts.read(names), strict=True)
            names = [name for name, fate in fates if fate is Fate.MISSING]
    times = [pushed[name] for name in names] + ([oldest] if count else [])
    return count + len(names), min(times, default=0)


def cancel(queue: BaseQueue, ids: Sequence[str]) -> set[str]:
    """Delete those jobs that are unsent, and return their ids."""
    cancelled = waiting_jobs(queue.name).cancel(ids)
    if not queue.engine.config.reliable_enqueue:
        return cancelled
    from vtrr_django.queues.enqueuing.unsent.removing import remove_ids  # noqa: PLC0415 - it imports models

    with suppress(StoreUnavailable):  # The jobs in Redis can be cancelled without the database.
        cancelled |= set(chain.from_iterable(remove_ids(queue, ids)))
    return cancelled


def purge(
    queue: BaseQueue,
    partition_key: str | None,
    tasks: Collection[str] = (),
    covers: Covers = any_job,
) -> int:
    """Delete the unsent jobs of a tenant or of all, or only of some tasks. Return their number."""
    waiting = waiting_jobs(queue.name)

    def matches(job_id: str, job: NewJob) -> bool:
        is_task = not tasks or job.task_name in tasks
        return (
            partition_key in (None, job.partition_key) and is_task and covers(job_id, waiting.since)
        )

    removed = len(waiting.remove(matches))
    if not queue.engine.config.reliable_enqueue:
        return removed
    from vtrr_django.queues.enqueuing.unsent.removing import remove_all  # noqa: PLC0415 - it imports models

    return removed + sum(map(len, remove_all(queue, partition_key, tasks, covers)))
