"""Requeue failed jobs in chunks, or copy them, for every interface."""

from __future__ import annotations

import hashlib
import secrets
import uuid
from collections.abc import Iterable, Iterator, Sequence
from functools import partial
from typing import Final, Self

from django.db.models import Q, QuerySet

from vtrr_django.db.cursor import Row
from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.merging import revived
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import is_unique, request_key
from vtrr_django.domain.payloads.payload import change_options, load_options, load_payload
from vtrr_django.exceptions import OUTAGE_ERRORS, ValidationError, count_progress
from vtrr_django.models import FailedJob
from vtrr_django.queues.batches.cancelled_jobs import is_cancelled
from vtrr_django.queues.batches.requeuing import Holds, RequeuedBatches
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.leasing.step_rows import StepRows

_CHUNK: Final = 1000


def failed_jobs(queue: BaseQueue) -> QuerySet[FailedJob]:
    """Return a query for a queue's failed jobs, including those that were still in Redis."""
    queue.engine.archive()
    return FailedJob.objects.using(queue.config.database).filter(queue=queue.name)


def newest_failure(store: Store) -> int:
    """Return the ``seq`` of a database's newest failed job, or 0. Later ones have a higher one."""
    seqs = FailedJob.objects.using(store.alias).order_by("seq").values_list("seq", flat=True)
    return store.with_retries(seqs.last) or 0


class Requeue:
    """One requeue, in any number of chunks and queues. Its batches don't end until it does.

    Use it in a ``with`` block. A requeue that spans requests passes the same ``token`` in each, and
    calls :meth:`end` in the last.
    """

    def __init__(self, token: str = "", *, restart: bool = False) -> None:
        self._token, self._restart = token or secrets.token_hex(8), restart
        self._is_continued = bool(token)
        self._holds: dict[str, Holds] = {}

    @classmethod
    def paged(cls, queue: BaseQueue) -> Self:
        """Begin or continue the requeue of all of a queue's failed jobs."""
        return cls(hashlib.sha256(queue.name.encode()).hexdigest()[:32])

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *details: object) -> None:
        self.end()

    def end(self, queues: Iterable[BaseQueue] = ()) -> None:
        """Let the batches end. ``queues`` are those that earlier requests have used."""
        for queue in queues:
            self._holds.setdefault(queue.config.database, Holds(queue, self._token))
        for holds in self._holds.values():
            try:
                holds.release()
            except OUTAGE_ERRORS as error:  # The holds expire, and the jobs are requeued.
                holds.queue.engine.on_left_undone(error)

    def named(self, queue: BaseQueue, ids: Sequence[str]) -> Requeued:
        """Requeue these jobs, even if they were stopped or cancelled."""
        result = _begin(queue)
        with count_progress(lambda: len(result)):
            for chunk in chunked(ids, _CHUNK):
                result.add(self._chunk(queue, chunk, are_named=True))
        return result

    def selected(self, queue: BaseQueue, ids: Sequence[str]) -> Requeued:
        """Requeue a chunk of jobs that the caller has just found not to be cancelled."""
        _begin(queue)
        return self._chunk(queue, ids, are_named=False)

    def oldest(self, queue: BaseQueue, rows: QuerySet[FailedJob], limit: int) -> Requeued:
        """Requeue up to ``limit`` of these :func:`failed_jobs`, except the cancelled ones."""
        result = _begin(queue)
        with count_progress(lambda: len(result)):
            for ids in pages_to_requeue(rows, limit, result):
                result.add(self._chunk(queue, ids, are_named=False))
        return result

    def _chunk(self, queue: BaseQueue, ids: Sequence[str], *, are_named: bool) -> Requeued:
        engine = queue.engine
        if not (jobs := engine.dead_letters(ids)):
            return Requeued()
        ids, batches = [job.id for job in jobs], RequeuedBatches(queue, jobs)
        batches.record_callbacks()
        if are_named:
            batches.undo_cancellations()
        alias = queue.config.database
        if batches.ids or self._is_continued or alias in self._holds:
            self._holds.setdefault(alias, Holds(queue, self._token)).add(batches.ids)
        if self._restart:
            StepRows(queue).delete(ids)
        shares = engine.shares_of({job.partition_key for job in jobs})
        result = Requeued(engine.requeue(ids, shares=shares))
        result.without_callback = batches.without_callback(set(result))
        if result and (dispatcher := queue.dispatcher) is not None:
            after_commit(engine.transaction_alias, partial(dispatcher.dispatch, len(result)))
        return result


def _begin(queue: BaseQueue) -> Requeued:
    queue.require_celery()
    Store(queue.config.database).lock_for_writing()
    return Requeued()


def pages_to_requeue(
    rows: QuerySet[FailedJob], limit: int, result: Requeued
) -> Iterator[list[str]]:
    """Yield the oldest jobs' ids until the caller has added ``limit`` of them to ``result``.

    This counts the cancelled jobs there. Jobs that fail during the loop are left out.
    """
    store = Store(rows.db)
    rows = rows.filter(seq__lte=newest_failure(store)).order_by("failed_at", "seq")
    rest = rows = rows.annotate(is_skipped=is_cancelled())
    while (wanted := limit - len(result)) > 0:
        page = rest.values_list("failed_at", "seq", "id", "is_skipped")[:_CHUNK]
        found: list[Row] = store.with_retries(partial(list, page))
        ids: list[str] = []
        for row in found:
            failed_at, seq, job_id, is_skipped = row
            if is_skipped:
                result.skipped += 1
            else:
                ids.append(job_id)
            if len(ids) == wanted:
                break
        if ids:
            yield ids
        if len(found) < _CHUNK and len(ids) < wanted:
            return
        rest = rows.filter(Q(failed_at__gt=failed_at) | Q(seq__gt=seq), failed_at__gte=failed_at)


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
