"""Push the jobs of records that Redis lacks, because their enqueues failed or it has lost them."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from datetime import datetime
from functools import partial

from django.db.models import Exists, OuterRef

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import accepted
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.batch_status import BATCH_MARK, owners
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.progress import STOP_OPTION
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import draft_key, is_draft, is_unique, request_key
from vtrr_django.domain.payloads.payload import change_options, load_options
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.record_format import Record, Row
from vtrr_django.exceptions import DataRejected, DuplicateJobError
from vtrr_django.models.batches import PENDING, Batch, BatchMember
from vtrr_django.models.records import LOST, NEW
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.insertion import Exempt, Insertion
from vtrr_django.queues.enqueuing.unsent.completing import already_stored, complete
from vtrr_django.queues.enqueuing.unsent.failing import fail_record
from vtrr_django.queues.enqueuing.unsent.other_database import save_batches
from vtrr_django.queues.limits.unsent import job_records
from vtrr_django.tasks.validation import with_task_names


def push(queue: BaseQueue, rows: Sequence[Row], *, is_rebuild: bool) -> None:
    """Store the rows' jobs, or fail those that never can be."""
    errors = DuplicateJobError, DataRejected
    accepted(rows, partial(_push, queue, is_rebuild), errors, partial(fail_record, queue))


def _push(queue: BaseQueue, is_rebuild: bool, rows: Sequence[Row]) -> None:
    engine, records = queue.engine, [row.load() for row in rows]
    now = from_microseconds(job_records(engine).store.now())
    lost = {row.id for row in rows if row.sender == LOST or (is_rebuild and row.sender == NEW)}
    records = _with_free_keys(engine, records, lost)
    records = [one._replace(job=_with_rest_of_delay(one.job, now)) for one in records]
    records = _with_cancellations(engine, records, now)
    save_batches(queue, [one for one, row in zip(records, rows, strict=True) if row.sender == NEW])

    jobs = [with_task_names(one.job, queue.resolve(one.job.task_name)) for one in records]
    insertion = Insertion(queue, jobs, exempt=Exempt.SETTINGS | Exempt.TASK_ENQUEUED)
    # The engine checks the ids that callers have chosen, but it trusts generated ones.
    ids = already_stored(engine, [job.id for job in jobs if not job.given_id])
    stored = {job: job.id for job in jobs if job.id in ids}
    new = insertion.without(stored)
    queue.locks.expect(new.jobs)
    new.write(has_requests=True)
    complete(new, records)
    new.without_signals = lost
    new.announce_all(jobs, stored)


def _with_free_keys(engine: Engine, records: Sequence[Record], lost: set[str]) -> list[Record]:
    """Keep a lost unique job from being merged, because its worker may still be running it.

    If its key is taken, it becomes a draft, which is merged when it is about to start.
    """
    wanted = {
        one.job.id: request_key(str(one.job.msg_id))
        for one in records
        if is_unique(one.job.msg_id) and not is_draft(one.job.msg_id)
    }
    if not wanted:
        return list(records)
    taken = {job.msg_id for job in engine.read_jobs(msg_ids=list(set(wanted.values())))}
    result = []
    for one in records:
        if (key := wanted.get(one.job.id)) is None:
            result.append(one)
            continue
        resumes = STEPS_OPTION in load_options(one.job.payload)  # No request may join that.
        if one.is_original and one.id in lost and (key in taken or resumes):
            key = draft_key(key)
        taken.add(key)
        result.append(one._replace(job=one.job._replace(msg_id=key)))
    return result


def _with_cancellations(engine: Engine, records: list[Record], now: datetime) -> list[Record]:
    """Keep members from starting if their batches were cancelled while Redis was unavailable."""
    members = {one.job.id: one.job for one in records if BATCH_MARK in one.job.payload}
    if not members:
        return records
    store, cancelled = Store(engine.config.database), defaultdict(set)
    batch = Batch.objects.filter(id=OuterRef("batch"), cancel_requested_at__isnull=False)
    rows = BatchMember.objects.using(store.alias).filter(Exists(batch), state=PENDING)
    rows = rows.filter(queue=engine.name, job_id__in=list(members))
    for job_id, batch_id in store.with_retries(lambda: list(rows.values_list("job_id", "batch"))):
        cancelled[job_id].add(batch_id)

    def stopped(job: NewJob) -> NewJob:
        if job.id not in cancelled or cancelled[job.id] != set(owners(load_options(job.payload))):
            return job
        return job._replace(payload=change_options(job.payload, {STOP_OPTION: now.isoformat()}))

    return [one._replace(job=stopped(one.job)) for one in records]


def _with_rest_of_delay(job: NewJob, now: datetime) -> NewJob:
    if not (job.delay and job.enqueued_at):
        return job
    # A lock's request only begins to wait when a worker leases its delayed job.
    shortest = 0.001 if stored_lock(job.payload) else 0.0
    return job._replace(delay=max(shortest, job.delay - (now - job.enqueued_at).total_seconds()))
