"""Find and cancel the jobs that ``RELIABLE_ENQUEUE`` has not sent yet, even if Redis is down."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from itertools import chain
from typing import Any

from vtrr_django.core.base import BaseQueue
from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.status import JobStatus, unsent_status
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
    return unsent_status(queue.name, job, enqueued_at)


def tenants(queue: BaseQueue, ids: Sequence[str]) -> dict[str, str]:
    """Return the tenants of those jobs that are unsent, by id."""
    found = unsent_rows(queue.engine).find(ids) if queue.config.reliable_enqueue else []
    return {one.id: one.partition_key for one in found}


def cancel(queue: BaseQueue, ids: Sequence[str]) -> set[str]:
    """Delete those jobs that are unsent, and return their ids."""
    return {one for page in chunked(ids, MAX_KEYS) for one in _remove(queue, id__in=page)}


def purge(queue: BaseQueue, partition_key: str | None) -> int:
    """Delete the unsent jobs of a tenant, or of all tenants, and return their number."""
    conditions = {} if partition_key is None else {"partition_key": partition_key}
    return len(_remove(queue, **conditions))


def _remove(queue: BaseQueue, **conditions: Any) -> list[str]:
    if not queue.config.reliable_enqueue:
        return []
    from vtrr_django.core.unsent.removing import remove  # noqa: PLC0415 - it imports models

    return list(chain.from_iterable(remove(queue, **conditions)))
