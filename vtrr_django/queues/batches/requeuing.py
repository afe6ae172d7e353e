"""Prepare batches for a requeue of their members. The engines then reopen them.

That happens in the requeue's transaction, so a requeue that fails causes no callback. Redis has the
job before that commit, so a job whose member is still failed completes the reopening itself. A
*hold* keeps the batch from ending between a requeue's transactions.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from vtrr_django.db.cursor import Row
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.batch_status import BATCH_MARK, batches_of, callback_id
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.exceptions import StoreUnavailable, UnknownQueueError
from vtrr_django.models.batches import (
    CANCELLED,
    FAILED,
    IS_OPEN,
    MEMBER,
    REOPENED,
    Batch,
    BatchHold,
)
from vtrr_django.queues.batches.callback import PAYLOAD_MARK, callback_queue
from vtrr_django.queues.batches.finishing import Batches
from vtrr_django.queues.batches.reading import PAGE_SIZE
from vtrr_django.queues.enqueuing.base import BaseQueue

HOLD_SECONDS: Final = 60
"""How long a batch waits for the next chunk of a requeue that has not ended properly."""

_FAILED_MEMBERS = Lookup(MEMBER, "job_id", "job_id, batch", f" AND state + 0 = {FAILED}")


class RequeuedBatches(Batches):
    """The batches of the failed jobs in one chunk of a requeue."""

    def __init__(self, queue: BaseQueue, jobs: Sequence[NewJob]) -> None:
        super().__init__(queue)
        self._jobs = jobs
        find = partial(_FAILED_MEMBERS.rows, queue=queue.name, values=[job.id for job in jobs])
        self._members: list[Row] = self.store.call(find)
        ids = {batch_id for _, batch_id in self._members}
        ids.update(*(batches_of(job.payload) for job in jobs if BATCH_MARK in job.payload))
        self._rows: dict[str, Batch] = {
            batch.id: batch
            for page in chunked(sorted(ids), PAGE_SIZE)
            for batch in self.read(self.batches.filter(id__in=page))
        }

    @property
    def ids(self) -> set[str]:
        """The batches in which the jobs are failed members."""
        return {batch_id for _, batch_id in self._members if batch_id in self._rows}

    def record_callbacks(self) -> None:
        """Finish the batches whose callbacks are in Redis, although that was never committed."""
        by_queue: dict[str, dict[str, Batch]] = defaultdict(dict)
        for batch in self._rows.values():
            if batch.callback_job and batch.finished_at in (None, REOPENED):
                job_id = callback_id(batch.id, batch.run or 1)
                by_queue[callback_queue(batch.callback_job)][job_id] = batch
        for name, batches in by_queue.items():
            with suppress(
                UnknownQueueError, StoreUnavailable
            ):  # The members don't need that queue.
                engine = self.queue.sibling(name).engine
                for job_id in engine.live_ids(list(batches)):
                    row = self.batches.filter(
                        IS_OPEN, id=batches[job_id].id, run=batches[job_id].run
                    )
                    fields = {"finished_at": self.store.now(), "store": engine.store_id}
                    self.store.with_retries(partial(row.update, **fields))

    def undo_cancellations(self) -> None:
        """Let members run although their batches were all cancelled, because a caller named them.

        A finished batch stops being cancelled, but its other members don't. If it is still being
        cancelled, the member leaves it.
        """
        rows = [(job_id, self._rows[one]) for job_id, one in self._members if one in self._rows]
        wanted = {job_id for job_id, batch in rows if not batch.cancel_requested_at}
        named: dict[Batch, list[str]] = defaultdict(list)
        for job_id, batch in rows:
            if job_id not in wanted:
                named[batch].append(job_id)
        for batch, ids in named.items():
            self.finish([batch.id])
            finished = self.batches.filter(id=batch.id).exclude(IS_OPEN)
            list(self.mark_cancelled(batch.id))
            if not self.store.with_retries(partial(finished.update, cancel_requested_at=None)):
                members = self.in_state(batch.id, FAILED).filter(queue=self.queue.name)
                leave = partial(members.filter(job_id__in=ids).update, state=CANCELLED)
                self.store.with_retries(leave)

    def without_callback(self, requeued: Collection[str]) -> set[str]:
        """Return the batches of these jobs that were pruned, or have lost their callbacks."""
        pruned = {
            batch_id
            for job in self._jobs
            if job.id in requeued and BATCH_MARK in job.payload
            for batch_id in batches_of(job.payload)
            if batch_id not in self._rows and not job.id.startswith(batch_id)
        }
        ids = {batch_id for job_id, batch_id in self._members if job_id in requeued} & self.ids
        stored = {batch_id: self._rows[batch_id].callback_job for batch_id in ids}
        return pruned | {one for one, text in stored.items() if text and PAYLOAD_MARK not in text}


class Holds(Batches):
    """Keeps batches from ending between the chunks of one requeue, which ``token`` identifies."""

    def __init__(self, queue: BaseQueue, token: str) -> None:
        super().__init__(queue)
        self._token = token
        self._holds = BatchHold.objects.using(self.store.alias)

    def add(self, ids: Collection[str]) -> None:
        """Hold these batches too, and renew the earlier holds."""
        now = self.store.now()
        until, soon = now + HOLD_SECONDS * SECOND, now + HOLD_SECONDS * SECOND // 2
        expiring = self._holds.filter(token=self._token, until__lt=soon)
        self.store.with_retries(partial(expiring.update, until=until))
        rows = [BatchHold(batch=one, token=self._token, until=until) for one in sorted(ids)]
        self.store.with_retries(partial(self._holds.bulk_create, rows, ignore_conflicts=True))

    def release(self) -> None:
        """Remove the holds, and finish the batches that have ended meanwhile."""
        own = self._holds.filter(token=self._token)
        if ids := self.read(own.values_list("batch", flat=True)):
            self.store.with_retries(own.delete)
            self.finish_after_commit(ids)
