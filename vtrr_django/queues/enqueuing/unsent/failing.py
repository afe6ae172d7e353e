"""Turn a job that can never be sent into a failed job, without touching any other job."""

from __future__ import annotations

import uuid
from collections.abc import Sequence
from functools import partial

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import accepted
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.engines.shared.history import EndedJob, Failure, History
from vtrr_django.engines.shared.record_format import Row
from vtrr_django.exceptions import DuplicateJobError, VTRRError
from vtrr_django.models import BatchMember
from vtrr_django.queues.enqueuing.base import BaseQueue, logger
from vtrr_django.queues.enqueuing.unsent.completing import already_stored
from vtrr_django.queues.limits.unsent import job_records, known_ids
from vtrr_django.queues.locks import rows as lock_rows


def fail_duplicates(queue: BaseQueue, jobs: Sequence[NewJob]) -> list[NewJob]:
    """Fail the jobs whose ``id`` or ``msg_id`` belongs to a different one. Return the others."""
    check = partial(known_ids, queue.engine)
    return accepted(jobs, check, DuplicateJobError, partial(_fail, queue))


def fail_record(queue: BaseQueue, row: Row, error: VTRRError) -> None:
    """Move a record's job to the history."""
    try:
        job = row.load().job
    except VTRRError:
        job = row.bare_job()
    _fail(queue, job, error)
    job_records(queue.engine).delete_now([row.name])


def _fail(queue: BaseQueue, job: NewJob, error: VTRRError) -> None:
    """Add a failed job to the history. It gets a new id if another job has its own."""
    engine, store, job_id = queue.engine, Store(queue.config.database), job.id
    if already_stored(engine, [job.id]):
        name = f"vtrr_django/{job.id}/{job.receipt or uuid.uuid4()}"
        job_id = str(uuid.uuid5(uuid.NAMESPACE_OID, name))
    reason = f"Job {job.id} could not be sent to its queue. {error}"
    failure = Failure(reason, f"{type(error).__module__}.{type(error).__name__}", "")
    requests = [one for one in queue.locks.requests([job.id]) if one.store == UNSENT_STORE]

    def write(cursor: Cursor) -> None:
        members = BatchMember.objects.using(store.alias)
        members = members.filter(queue=queue.name, job_id=job.id, store=UNSENT_STORE)
        members.update(job_id=job_id, store=engine.store_id)
        lock_rows.delete(cursor, requests)
        history = History(queue.name, engine.config, store, engine.changed_batches)
        history.record(cursor, [_ended(job, job_id, failure, cursor.now())], reduce=True)

    store.transact(write)
    queue.recorder.failed(job.partition_key, job.task_name)
    queue.locks.grant([one.digest for one in requests])
    logger.error(
        "Job %s of task %s for tenant %r has failed. %s",
        *(job_id, job.task_name, job.partition_key, reason),
        extra={"queue": queue.name, "job_id": job_id},
    )


def _ended(job: NewJob, job_id: str, failure: Failure, now: int) -> EndedJob:
    created_at = now if job.enqueued_at is None else to_microseconds(job.enqueued_at)
    return EndedJob(
        id=job_id,
        partition_key=job.partition_key,
        task_name=job.task_name,
        payload=job.payload,
        weight=job.weight,
        precedence=-job.priority,
        delivery_count=0,
        timeouts=0,
        msg_id=None,
        parent_id=job.parent_id,
        claimed_by=None,
        created_at=created_at,
        scheduled_at=created_at,
        claimed_at=now,
        ended_at=now,
        failure=failure,
    )
