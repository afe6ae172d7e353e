"""Store a batch, its members and their jobs in one transaction."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from vtrr_django.batches.finishing import Batches
from vtrr_django.core.base import BaseQueue
from vtrr_django.core.enqueue import Insertion
from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import batched
from vtrr_django.domain.job.batch_status import BATCH_OPTION
from vtrr_django.domain.payloads.payload import add_option
from vtrr_django.engines.sql.partition_rows import current_period
from vtrr_django.models.batches import CANCELLED, MEMBER, PENDING, Batch, BatchMember

_MEMBERS = Table(MEMBER, ("queue", "job_id", "batch", "state"))


def save(
    queue: BaseQueue, batch_id: str, fields: dict[str, Any] | None, insertions: Sequence[Insertion]
) -> None:
    """Create a batch with these ``fields``, or add members to it if they are None."""
    store, state = Store(queue.config.database), PENDING
    store.lock_for_writing()
    batches = Batch.objects.using(store.alias)
    if fields is None:
        batch = store.with_retries(batches.filter(id=batch_id, finished_at=None).first)
        if batch is None:  # This is a callback, a requeued member, or no member at all.
            for insertion in insertions:
                insertion.run()
            return
        state = PENDING if batch.cancel_requested_at is None else CANCELLED
    # Redis comes last, because it cannot be rolled back.
    additions = sorted((_Addition(batch_id, one) for one in insertions), key=lambda a: a.in_redis)

    def write(cursor: Cursor) -> None:
        if fields is not None:
            now = from_microseconds(cursor.now())
            batches.create(id=batch_id, queue=queue.name, created_at=now, **fields)
        for addition in additions:
            addition.write(cursor, state)

    store.transact(write, timeouts=slow(sum(len(one.jobs) for one in insertions)))
    for insertion in insertions:
        insertion.announce()
    if fields is not None and not any(one.has_members for one in additions):
        Batches(queue).finish_after_commit([batch_id])


class _Addition:
    """The jobs of one queue. Those that duplicate an existing job don't become members."""

    def __init__(self, batch_id: str, insertion: Insertion) -> None:
        self.batch_id, self.insertion, self.queue = batch_id, insertion, insertion.queue
        self.in_redis, jobs = insertion.engine.transaction_alias is None, insertion.jobs
        insertion.jobs = [
            job._replace(payload=add_option(job.payload, BATCH_OPTION, batch_id)) for job in jobs
        ]
        given = [job for job in jobs if job.given_id]
        existing = set(insertion.engine.duplicates(given)) if given else set()
        self._new = {job.id for job in jobs} - existing

    @property
    def has_members(self) -> bool:
        return not self._new.isdisjoint(self.insertion.ids)

    def write(self, cursor: Cursor, state: int) -> None:
        name = self.queue.name
        rows = [(name, job_id, self.batch_id, state) for job_id in sorted(self._new)]
        insert_rows(cursor, [_MEMBERS], rows)
        if state != PENDING:
            return
        if self.in_redis:  # This keeps the jobs from being archived before their rows are visible.
            current_period(cursor, name, cursor.dialect.lock_wait)
        if not (self.in_redis and self.insertion.ids):  # The transaction may be repeated.
            self.insertion.write()
        members = BatchMember.objects.using(self.queue.config.database)
        for merged in batched(list(self._new.difference(self.insertion.ids)), MAX_KEYS):
            members.filter(queue=name, job_id__in=merged, batch=self.batch_id).delete()
