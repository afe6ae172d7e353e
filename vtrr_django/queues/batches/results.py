"""Read a batch's completed and failed jobs, a few at a time."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import fields
from datetime import datetime
from functools import cache, partial
from itertools import chain
from typing import Any, Final

from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.batch_status import owners
from vtrr_django.domain.job.own_ids import has_own_id
from vtrr_django.domain.job.status import BatchResult, JobStatus, new_job_status
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.engines.shared.find import find_finished, is_expired
from vtrr_django.models import tables
from vtrr_django.models.batches import COMPLETED, FAILED, Batch, BatchMember
from vtrr_django.queues.batches.reading import BatchReader
from vtrr_django.queues.enqueuing.base import BaseQueue

CHUNK_SIZE: Final = 50
"""The number of results in memory at once. Each can be as large as ``MAX_RESULT_BYTES``."""

_FAILURES_PER_QUERY: Final = 250


def read_results(reader: BatchReader, batch_id: str) -> Iterator[BatchResult]:
    """Yield every completed member in the order of their ids, even if its job was pruned."""
    for batch in reader.read(reader.batches.filter(id=batch_id)):
        now = from_microseconds(reader.store.now())
        keeps = cache(partial(reader.keeping_results, [batch_id]))
        pages = reader.pages(batch_id, COMPLETED)
        for members in chain.from_iterable(chunked(page, CHUNK_SIZE) for page in pages):
            jobs = _read_jobs(reader, members)
            for member in members:
                job = jobs.pop((member.queue, member.job_id), None)
                if job is None or _reuses_the_id(job, batch):
                    job = _pruned_job(member, batch)
                yield _result(reader.queue.sibling(member.queue), job, batch, now, keeps)


def read_failures(reader: BatchReader, batch_id: str) -> Iterator[JobStatus]:
    """Yield the failed members' jobs in the order of their ids, unless they have run again."""
    archive = cache(lambda name: reader.queue.sibling(name).engine.archive())
    pages = reader.pages(batch_id, FAILED)
    for members in chain.from_iterable(chunked(page, _FAILURES_PER_QUERY) for page in pages):
        jobs: dict[tuple[str, str], JobStatus] = {}
        for name in {member.queue for member in members}:
            archive(name)  # Redis may have a later run.
            ids = [member.job_id for member in members if member.queue == name]
            ended = set(ids) - reader.queue.sibling(name).engine.live_ids(ids)
            failed = find_finished(reader.store, tables.FAILED, name, ended)
            jobs |= {(name, job.id): job for job in failed}
        yield from filter(None, (jobs.get((one.queue, one.job_id)) for one in members))


def _read_jobs(
    reader: BatchReader, members: Sequence[BatchMember]
) -> dict[tuple[str, str], JobStatus]:
    """Return jobs by queue and id. Even on Redis, a completed member is already in the database."""
    jobs: dict[tuple[str, str], JobStatus] = {}
    for queue in {member.queue for member in members}:
        ids = {member.job_id for member in members if member.queue == queue}
        for table in (tables.RESULT, tables.COMPLETED):
            for job in find_finished(reader.store, table, queue, ids):
                jobs[queue, job.id] = job
                ids.discard(job.id)
    return jobs


def _reuses_the_id(job: JobStatus, batch: Batch) -> bool:
    """Return whether a job was enqueued after the batch had finished, and is not its member."""
    ended = batch.finished_at
    if (batch.run or 1) > 1 and has_own_id(job.id, job.payload):
        ended = batch.created_at  # The time of its first ending is no longer known.
    is_later = ended and job.enqueued_at and job.enqueued_at > ended
    return bool(is_later) and batch.id not in owners(load_options(job.payload))


def _pruned_job(member: BatchMember, batch: Batch) -> JobStatus:
    key = batch.partition_key if member.same_tenant else ""
    job = NewJob(member.job_id, "", '{"args":[],"kwargs":{}}', key)
    return new_job_status(job, member.queue, "completed", None)


def _result(
    queue: BaseQueue, job: JobStatus, batch: Batch, now: datetime, keeps: Callable[[Any], object]
) -> BatchResult:
    """Hide an expired result, unless the batch ``keeps`` results despite that ``RESULT_TTL``."""
    values = {field.name: getattr(job, field.name) for field in fields(job)}
    is_old = is_expired(job.finished_at or batch.created_at, now, queue.config.result_ttl)
    if job.finished_at is None and is_expired(batch.created_at, now, queue.config.history_ttl):
        is_old = True  # HISTORY_TTL also deletes the results that a batch keeps.
    if is_old and not (job.has_result and keeps(queue.config.result_ttl)):
        task = queue.resolve(job.task_name)
        values["result_expired"] = job.has_result or task is None or task.options.store_result
        values["result_json"] = None
    return BatchResult(**values)
