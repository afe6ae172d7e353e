"""Delete finished batches, or the data that they keep in order to reopen."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from typing import Any

from django.db.models import Q, QuerySet

from vtrr_django.db.deleting import delete_rows, read_chunks
from vtrr_django.models.batches import BEING_DELETED, FAILED, BatchAddition, BatchHold
from vtrr_django.queues.batches.callback import PAYLOAD_MARK, stored_prefix, without_payload
from vtrr_django.queues.batches.cancelled_jobs import is_cancelled
from vtrr_django.queues.batches.reading import CALLBACK_FIELDS, PAGE_SIZE, BatchReader


class BatchDeleter(BatchReader):
    """Deletes a queue's batches in chunks. Its generators yield after each."""

    def prune(self) -> Iterator[object]:
        """Delete the batches that are older than ``BATCH_TTL``, once their callbacks have run."""
        if (ttl := self.queue.config.batch_ttl) is None:
            return
        expired = self.own.filter(finished_at__lt=self.store.now() - round(ttl * 1_000_000))
        for chunk in read_chunks(self.store, expired, "cancel_requested_at", *CALLBACK_FIELDS):
            for batch_id, cancelled, *callback in chunk:
                if self.has_live_callback(batch_id, *callback):
                    continue
                if cancelled:
                    yield from self.mark_cancelled(batch_id)
                claim = partial(expired.filter(id=batch_id).update, run=BEING_DELETED)
                if self.store.with_retries(claim):  # Otherwise, it has just reopened.
                    yield from self._delete(batch_id)
            yield None

    def mark_cancelled(self, batch_id: str) -> Iterator[None]:
        """Make bulk requeues skip a cancelled batch's failed members, whatever becomes of it."""
        for page in self.pages(batch_id, FAILED):
            for name in {member.queue for member in page}:
                ids = [member.job_id for member in page if member.queue == name]
                jobs = self.failed_jobs.filter(is_cancelled(), queue=name, id__in=ids)
                found = self.failed_jobs.filter(
                    seq__in=self.read(jobs.values_list("seq", flat=True))
                )
                self.store.with_retries(partial(found.update, cancelled=True))
            yield

    def drop_arguments(self, before: int) -> Iterator[object]:
        """Remove arguments and their hashes from the batches that finished before a timestamp."""
        old, name = self.batches.filter(finished_at__lt=before), self.queue.name
        is_own = Q(queue=name) | Q(callback_job__startswith=stored_prefix(name))
        with_payload = old.filter(is_own, callback_job__contains=PAYLOAD_MARK)
        for batch_id in self.read(with_payload.values_list("id", flat=True)):
            batch = old.filter(id=batch_id)
            for stored in self.read(batch.values_list("callback_job", flat=True)):
                self.store.with_retries(partial(batch.update, callback_job=without_payload(stored)))
            yield None
        own = old.filter(queue=name).values("id")
        yield from self._delete_all(BatchAddition.objects.filter(batch__in=own))

    def erase(self, key: str) -> Iterator[dict[str, int]]:
        """Delete a tenant's batches without calling back."""
        batches = self.own.filter(partition_key=key)
        if ids := self.read(batches.values_list("id", flat=True)):
            fields = {"finished_at": self.store.now(), "run": BEING_DELETED}
            self.store.with_retries(partial(batches.update, **fields))
        for batch_id in ids:
            yield from self._delete(batch_id)

    def _delete(self, batch_id: str) -> Iterator[dict[str, int]]:
        for table in (self.members, BatchAddition.objects.all(), BatchHold.objects.all()):
            yield from self._delete_all(table.filter(batch=batch_id))
        self.store.with_retries(self.batches.filter(id=batch_id).delete)
        yield {}

    def _delete_all(self, rows: QuerySet[Any]) -> Iterator[dict[str, int]]:
        page = rows.using(self.store.alias).values_list("id", flat=True)[:PAGE_SIZE]
        while pks := self.read(page):
            delete_rows(self.store, rows.model._meta.db_table, "id", pks)
            yield {}
