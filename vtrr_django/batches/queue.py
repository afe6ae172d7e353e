"""The part of ``Queue`` that creates, reads and cancels batches."""

from __future__ import annotations

import math
from itertools import chain, islice
from typing import TYPE_CHECKING

from asgiref.sync import sync_to_async

from vtrr_django.batches.block import BatchBlock
from vtrr_django.batches.callback import check_supported, dump_callback, named_queue
from vtrr_django.core.base import BaseQueue
from vtrr_django.core.inspect import MAX_PER_PAGE, checked_key
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.context.current_tenant import CURRENT, task_tenant
from vtrr_django.domain.job.batch_status import BatchStatus
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.values import Key
from vtrr_django.execution.maintenance import BATCH_SECONDS

if TYPE_CHECKING:
    from vtrr_django.batches.finishing import Finisher


class BatchingQueue(BaseQueue):
    """A queue with batches."""

    def batch(self, *, then: object = None, partition_key: Key = CURRENT) -> BatchBlock:
        """Return a context manager. The jobs that are enqueued inside it become one batch.

        They are stored when the block ends, unless it raises an exception.

        Args:
            then: A task or a Django task to enqueue once all members have ended. Its argument is
                a dict with the batch's ``id`` and counts.
            partition_key: The tenant of the batch and its callback, and the current tenant inside
                the block. Defaults to the current tenant.

        Raises:
            ValidationError: An argument is invalid.
        """
        key = checks.check_partition_key(task_tenant(partition_key), "partition_key", required=True)
        check_supported(self, self, "queue")
        callback = {} if then is None else dump_callback(self, then, key)
        return BatchBlock(self, new_job_id(), {"partition_key": key, **callback})

    def extend_batch(self) -> BatchBlock:
        """Like :meth:`batch`, but add the jobs to the batch of the running job.

        If that job has no unfinished batch, they become ordinary jobs.
        """
        job = current_job()
        return BatchBlock(self, (job and job.batch_id) or "", None)

    def find_batch(self, batch_id: Key) -> BatchStatus | None:
        """Return a batch with its counts, or None if it is unknown or has been pruned."""
        batches, batch_id = self._batches(), checks.check_lookup_id(batch_id, "batch_id")
        return next(iter(batches.statuses(batches.own.filter(id=batch_id))), None)

    async def afind_batch(self, batch_id: Key) -> BatchStatus | None:
        """Asynchronous version of :meth:`find_batch`."""
        return await sync_to_async(self.find_batch)(batch_id)

    def batches(
        self,
        partition_key: Key | None = None,
        *,
        unfinished: bool = False,
        before: Key | None = None,
        limit: int = 20,
    ) -> list[BatchStatus]:
        """Return batches with their counts, newest first.

        Args:
            partition_key: Return only this tenant's batches.
            unfinished: Omit finished batches.
            before: The id of the last batch of the previous page.
            limit: The maximum number of batches, 1 to 1,000.
        """
        checks.check_integer(limit, "limit", 1, MAX_PER_PAGE)
        rows = (batches := self._batches()).own.order_by("-id")
        if (key := checked_key(partition_key)) is not None:
            rows = rows.filter(partition_key=key)
        if unfinished:
            rows = rows.filter(finished_at=None)
        if before is not None:
            rows = rows.filter(id__lt=checks.check_lookup_id(before, "before"))
        return batches.statuses(rows[:limit])

    def batch_failures(self, batch_id: Key, *, limit: int | None = None) -> list[JobStatus]:
        """Return a batch's failed jobs, except those that were requeued, discarded or pruned."""
        from vtrr_django.models.batches import FAILED  # noqa: PLC0415 - models

        if limit is not None:
            checks.check_integer(limit, "limit", 0, checks.MAX_INT32)
        pages = self._batches().pages(checks.check_lookup_id(batch_id, "batch_id"), FAILED)
        members = chain.from_iterable(pages)
        jobs = (named_queue(self, one.queue).find(one.job_id) for one in members)
        return list(islice((job for job in jobs if job and job.status == "failed"), limit))

    def cancel_batch(self, batch_id: Key) -> BatchStatus | None:
        """Cancel a batch's waiting members and ask the running ones to stop. It still calls back.

        Return the batch with its new counts, or None if it is unknown.
        """
        self._batches().cancel(checks.check_lookup_id(batch_id, "batch_id"))
        return self.find_batch(batch_id)

    def finish_batches(self, *, changed_only: bool = False, seconds: float = math.inf) -> int:
        """Enqueue the callbacks of batches whose members have ended. Workers call this.

        Return the number of batches that finished.

        Args:
            changed_only: Check only the batches whose members this process has seen end.
            seconds: Leave the remaining work for the next call after about this time.
        """
        changed = self.engine.changed_batches
        ids = changed.copy()
        changed -= ids
        count = self._batches(seconds).finish(ids) if ids else 0
        return count if changed_only else count + self._batches(seconds).finish()

    def _finish_changed_batches(self) -> None:
        """Call back without delay if this process has just removed a batch's last member."""
        if self.engine.changed_batches:
            after_commit(
                self.config.database,
                lambda: self.finish_batches(changed_only=True, seconds=BATCH_SECONDS),
            )

    def _batches(self, seconds: float = math.inf) -> Finisher:
        from vtrr_django.batches.finishing import Finisher  # noqa: PLC0415 - models

        return Finisher(self, seconds)
