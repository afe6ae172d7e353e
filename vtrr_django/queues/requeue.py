"""Requeue and copy failed jobs."""

from __future__ import annotations

import uuid
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import Final

from vtrr_django.db.store import Store
from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.merging import revived
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import is_unique, request_key
from vtrr_django.domain.payloads.payload import change_options, load_options, load_payload
from vtrr_django.engines.base import Engine
from vtrr_django.enqueuing.base import BaseQueue
from vtrr_django.exceptions import ValidationError, count_progress

_CHUNK: Final = 1000


def requeue_failed(
    queue: BaseQueue, ids: Sequence[str] | None, limit: int, partition_key: str | None = None
) -> list[str]:
    """Implement ``Queue.requeue()``. ``SHARES`` is read for each chunk before it is requeued."""
    engine, shares = queue.engine, queue.config.shares
    queue.require_celery()
    Store(queue.config.database).lock_for_writing()
    if partition_key is not None:
        return _requeue_tenant(queue, partition_key, limit)
    if shares is None:
        return engine.requeue(ids, limit=limit)
    requeued: list[str] = []
    with count_progress(lambda: len(requeued)):
        if ids is None:
            chunks = _oldest(engine, limit, requeued)
        else:
            chunks = (engine.dead_letters(chunk) for chunk in chunked(ids, _CHUNK))
        for jobs in filter(None, chunks):
            declared = engine.shares_of({job.partition_key for job in jobs})
            requeued += engine.requeue([job.id for job in jobs], shares=declared)
    return requeued


def failed_ids(
    queue: BaseQueue, ids: Sequence[str] | None, limit: int, partition_key: str | None
) -> list[str]:
    """Return the ids of the jobs that :func:`requeue_failed` would select."""
    engine = queue.engine
    queue.require_celery()
    Store(queue.config.database).lock_for_writing()
    if partition_key is not None:
        return engine.failed_job_ids(partition_key)[:limit]
    return [job.id for job in engine.dead_letters(ids, limit=limit)]


def _requeue_tenant(queue: BaseQueue, partition_key: str, limit: int) -> list[str]:
    """Requeue up to ``limit`` of a tenant's failed jobs, oldest first.

    The ids are read once, so a job that fails again during the call is not requeued twice.
    """
    ids = iter(queue.engine.failed_job_ids(partition_key))
    requeued: list[str] = []
    with count_progress(lambda: len(requeued)):
        while chunk := list(islice(ids, min(_CHUNK, limit - len(requeued)))):
            requeued += requeue_failed(queue, chunk, limit)
    return requeued


def _oldest(engine: Engine, limit: int, requeued: Sequence[str]) -> Iterator[list[NewJob]]:
    """Yield chunks of the oldest failed jobs until the caller has requeued ``limit`` of them.

    Jobs that the caller could not requeue are locked by another process, and are skipped.
    """
    skipped: set[str] = set()
    while len(requeued) < limit:
        size = min(_CHUNK, limit - len(requeued))
        found = engine.dead_letters(limit=size + len(skipped))
        jobs = [job for job in found if job.id not in skipped][:size]
        before = len(requeued)
        if jobs:
            yield jobs
        if len(found) < size + len(skipped):
            return
        if len(requeued) - before < len(jobs):
            remaining = {job.id for job in jobs}.difference(requeued[before:])
            skipped.update(job.id for job in engine.dead_letters(sorted(remaining)))


def copy_failed_job(failed: NewJob, fresh_id: str, once: checks.Key | None = None) -> NewJob:
    """Return a new child job with the same task and arguments.

    With ``once``, its id is derived from that key and the failed job's id.
    """
    try:
        checks.check_task_name(failed.task_name, "task_name")
        checks.check_partition_key(failed.partition_key, "partition_key", required=False)
        load_payload(failed.payload)
    except ValidationError as error:
        # The original message may quote arguments that this user is not allowed to see.
        raise ValidationError(
            f"failed job {failed.id}",
            f"Its stored {error.path} is corrupt, so it cannot be copied. Discard it and enqueue "
            "a new job.",
        ) from error
    if once is not None:
        fresh_id = str(uuid.uuid5(uuid.NAMESPACE_OID, f"vtrr_django/{once}/{failed.id}"))
    key = request_key(str(failed.msg_id)) if is_unique(failed.msg_id) else None
    job = revived(failed)
    if STEPS_OPTION in load_options(job.payload):
        job = job._replace(payload=change_options(job.payload, {STEPS_OPTION: None}))
    return job._replace(id=fresh_id, parent_id=failed.id, msg_id=key, given_id=once is not None)
