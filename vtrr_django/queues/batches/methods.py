"""The methods of ``Queue`` that create, read and cancel batches."""

from __future__ import annotations

import math
from abc import abstractmethod
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from asgiref.sync import sync_to_async

from vtrr_django.db.transactions import after_commit
from vtrr_django.domain import values as checks
from vtrr_django.domain.context.current_job import current_job
from vtrr_django.domain.context.current_tenant import CURRENT, task_tenant
from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job.batch_status import MAX_NAME_LENGTH, BatchStage, BatchStatus
from vtrr_django.domain.job.ids import new_job_id
from vtrr_django.domain.job.status import BatchResult, JobStatus
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import Key, storable
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import ValidationError
from vtrr_django.execution.maintenance import FINISH_BATCHES_SECONDS
from vtrr_django.queues.batches.block import BatchBlock
from vtrr_django.queues.batches.callback import check_supported, dump_callback
from vtrr_django.queues.estimates import estimate_batches
from vtrr_django.queues.inspect import MAX_PER_PAGE, InspectMixin, checked_key, with_progress
from vtrr_django.queues.limits.availability import unless_down

if TYPE_CHECKING:
    from vtrr_django.queues.batches.finishing import Batches


class BatchMixin(InspectMixin):
    """The part of ``Queue`` that is about batches."""

    @abstractmethod
    def sibling(self, name: str) -> InspectMixin: ...

    def batch(
        self,
        *,
        then: object = None,
        kwargs: Mapping[str, Any] | None = None,
        partition_key: Key = CURRENT,
        name: object = None,
    ) -> BatchBlock:
        """Return a context manager. The jobs that are enqueued inside it become one batch.

        They are stored when the block ends, unless it raises an exception.

        Args:
            then: A task or a Django task to enqueue once all members have ended. Its first
                argument is a dict with the batch's ``id``, ``outcome``, ``run`` and counts.
            kwargs: Keyword arguments for ``then``. They are validated and copied by this call.
            partition_key: The tenant of the batch and its callback, and the current tenant inside
                the block. Defaults to the current tenant.
            name: A text for your pages and the admin. It is shortened to 200 characters.

        Raises:
            ValidationError: An argument is invalid.
        """
        key = checks.check_partition_key(task_tenant(partition_key), "partition_key", required=True)
        check_supported(self, self, "queue")
        text = None if name is None else storable(str(name)[:MAX_NAME_LENGTH], MAX_NAME_LENGTH)
        if then is None and kwargs:
            raise ValidationError("kwargs", "These arguments need a callback. Pass it as then=.")
        kwargs = {} if kwargs is None else kwargs
        callback = {} if then is None else dump_callback(self, then, kwargs, key)
        fields = {"partition_key": key, "name": text, **callback}
        return BatchBlock(self, new_job_id(), fields, then=then)

    def extend_batch(self) -> BatchBlock:
        """Like :meth:`batch`, but add the jobs to the batch of the running job.

        Calls that an earlier attempt of that job has stored are not stored again. If it has no
        unfinished batch, the jobs become ordinary ones.
        """
        job = current_job()
        return BatchBlock(self, (job and job.batch_id) or "", None, job)

    def find_batch(self, batch_id: Key) -> BatchStatus | None:
        """Return a batch with its counts, or None if it is unknown or has been pruned."""
        return self._batches().find(checks.check_lookup_id(batch_id, "batch_id"))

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
        key = checked_key(partition_key)
        before = None if before is None else checks.check_lookup_id(before, "before")
        return self._batches().newest(key, before, limit, unfinished=unfinished)

    def batch_stages(self, batch_id: Key) -> list[BatchStage]:
        """Return a batch's counts for each task, in the order in which the tasks were added.

        The list is empty if the batch is unknown.
        """
        return self._batches().stages(checks.check_lookup_id(batch_id, "batch_id"))

    def batch_failures(self, batch_id: Key, *, limit: int | None = None) -> list[JobStatus]:
        """Return a batch's failed jobs, except those that were requeued, discarded or pruned."""
        if limit is not None:
            checks.check_integer(limit, "limit", 0, checks.MAX_INT32)
        jobs = failed_members(self, checks.check_lookup_id(batch_id, "batch_id"))
        return list(islice(jobs, limit))

    def _new_engine(self, config: QueueConfig) -> Engine:
        engine, ttl = super()._new_engine(config), config.result_ttl or 0.0
        engine.batches_keeping_results = lambda ids: self._batches().keeping_results(ids, ttl)
        return engine

    def batch_results(self, batch_id: Key) -> Iterator[BatchResult]:
        """Iterate over a batch's completed jobs with their results, which are read in chunks.

        They are sorted by id. One whose result has expired is included, and has ``result_expired``.
        """
        from vtrr_django.queues.batches.results import read_results  # noqa: PLC0415 - it imports models

        jobs = read_results(self._batches(), checks.check_lookup_id(batch_id, "batch_id"))
        return (with_progress(self.sibling(job.queue), job) for job in jobs)

    def estimate_batch(self, batch_id: Key) -> Estimate | None:
        """Like :meth:`estimate`, but for a batch. Also return None if it is unknown or finished."""
        batch = self.find_batch(batch_id)
        return estimate_batches(self, [batch]).get(batch.id) if batch else None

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
        count = self._batches(seconds).finish_changed() if self.engine.changed_batches else 0
        return count if changed_only else count + self._batches(seconds).finish_all()

    def _finish_changed_batches(self) -> None:
        """Finish a batch at once if this process has just removed its last member."""
        if self.engine.changed_batches:
            finish = partial(self.finish_batches, changed_only=True, seconds=FINISH_BATCHES_SECONDS)
            after_commit(self.config.database, lambda: unless_down(self.engine, finish))

    def _batches(self, seconds: float = math.inf) -> Batches:
        from vtrr_django.queues.batches.finishing import Batches  # noqa: PLC0415 - it imports models

        return Batches(self, seconds)


def failed_members(queue: BatchMixin, batch_id: str) -> Iterator[JobStatus]:
    """Iterate over the failed jobs of a batch, which may be in other queues."""
    from vtrr_django.queues.batches.results import read_failures  # noqa: PLC0415 - it imports models

    jobs = read_failures(queue._batches(), batch_id)
    return (with_progress(queue.sibling(job.queue), job) for job in jobs)
