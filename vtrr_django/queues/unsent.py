"""Find and cancel the jobs that ``RELIABLE_ENQUEUE`` has not sent yet, even if Redis is down."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from contextlib import suppress
from itertools import chain

from django.db.models import F

from vtrr_django.domain.job.status import JobStatus, new_job_status
from vtrr_django.enqueuing.base import BaseQueue
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.limits.availability import guard
from vtrr_django.limits.unsent import unsent_rows


def find(queue: BaseQueue, job_id: str) -> JobStatus | None:
    """Return a job if it is unsent. Call this before looking in Redis, where jobs go from here."""
    if not queue.config.reliable_enqueue:
        return None
    engine, found = queue.engine, []
    with suppress(StoreUnavailable):  # Redis may still know the job.
        found = unsent_rows(engine).find([job_id])
    if not found:
        return None
    _, job, enqueued_at = found[0]
    with suppress(StoreUnavailable), guard(engine):
        stored = engine.find(job_id)  # Its sender may have failed after storing it.
        if stored and (stored.finished_at is None or stored.finished_at >= enqueued_at):
            return None
    return new_job_status(job, queue.name, "waiting", enqueued_at)


def tenants(queue: BaseQueue, ids: Sequence[str]) -> dict[str, str]:
    """Return the tenants of those jobs that are unsent, by id."""
    found = unsent_rows(queue.engine).find(ids) if queue.config.reliable_enqueue else []
    return {one.id: one.partition_key for one in found}


def task_names(queue: BaseQueue) -> list[str]:
    """Return the tasks that have unsent jobs."""
    if not queue.config.reliable_enqueue:
        return []
    rows = unsent_rows(queue.engine)
    return rows.read(rows.of(None).values_list("task_name", flat=True).distinct())


def count(queue: BaseQueue, partition_key: str | None, tasks: Collection[str] = ()) -> int:
    """Count the unsent jobs of a tenant, or of all tenants, optionally only of some tasks."""
    if not queue.config.reliable_enqueue:
        return 0
    rows = unsent_rows(queue.engine)
    return rows.store.with_retries(rows.of(partition_key, tasks).filter(id=F("job_id")).count)


def cancel(queue: BaseQueue, ids: Sequence[str]) -> set[str]:
    """Delete those jobs that are unsent, and return their ids."""
    if not queue.config.reliable_enqueue:
        return set()
    from vtrr_django.enqueuing.unsent.removing import remove_ids  # noqa: PLC0415 - it imports models

    return set(chain.from_iterable(remove_ids(queue, ids)))


def purge(queue: BaseQueue, partition_key: str | None, tasks: Collection[str] = ()) -> int:
    """Delete the jobs that :func:`count` counts, and return their number."""
    if not queue.config.reliable_enqueue:
        return 0
    from vtrr_django.enqueuing.unsent.removing import remove_all  # noqa: PLC0415 - it imports models

    return sum(map(len, remove_all(queue, partition_key, tasks)))
