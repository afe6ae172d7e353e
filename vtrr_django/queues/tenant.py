"""The view of a queue that only shows and changes one tenant's work."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Literal, TypeVar

from asgiref.sync import sync_to_async

from vtrr_django.domain import values as checks
from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job.batch_status import BatchStage, BatchStatus
from vtrr_django.domain.job.explanation import Explanation, for_customer
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.domain.job.status import BatchResult, JobStatus, Status, StatusPage
from vtrr_django.domain.values import Duration, Key
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.batches.methods import failed_members
from vtrr_django.queues.controls import ControlMixin
from vtrr_django.queues.enqueuing.unsent import pending as unsent
from vtrr_django.queues.explain import explain
from vtrr_django.queues.inspect import checked_ids
from vtrr_django.queues.listing import list_jobs

_Owned = TypeVar("_Owned", JobStatus, BatchStatus)


class TenantQueue:
    """One tenant's part of a queue. Get it with ``queue.for_tenant(key)``.

    The methods work like those of ``Queue``, but another tenant's ids are treated as unknown.
    So are malformed ones, because ids often come from a URL.

    Attributes:
        partition_key: The tenant's key, as text.
    """

    def __init__(self, queue: ControlMixin, partition_key: Key) -> None:
        self._queue = queue
        self.partition_key = checks.check_partition_key(
            partition_key, "partition_key", required=True
        )

    def __repr__(self) -> str:
        return f"<TenantQueue {self.partition_key!r} of queue {self._queue.name!r}>"

    def _own(self, found: _Owned | None) -> _Owned | None:
        return found if found and found.partition_key == self.partition_key else None

    # Jobs

    def jobs(
        self, status: Status = "waiting", *, after: str | None = None, limit: int = 50
    ) -> StatusPage:
        """Return a page of jobs, as :meth:`find` describes them.

        Waiting jobs are in running order, followed by those that are due later. Finished jobs are
        newest first. A job whose status changes between two pages may be missed or repeated.

        Args:
            status: "waiting", "running", "completed" or "failed".
            after: The ``next`` value of the previous page. Omit it for the first page.
            limit: The page size, 1 to 1,000.

        Raises:
            ValidationError: An argument is invalid.
        """
        return list_jobs(self._queue, self.partition_key, status, after, limit)

    def find(self, job_id: Key) -> JobStatus | None:
        """Return one of the tenant's jobs in any state, or None."""
        return None if _is_malformed(job_id) else self._own(self._queue.find(job_id))

    async def afind(self, job_id: Key) -> JobStatus | None:
        """Asynchronous version of :meth:`find`. It also reads the job's ``progress``."""
        return None if _is_malformed(job_id) else self._own(await self._queue.afind(job_id))

    def explain(self, job_id: Key) -> Explanation | None:
        """Return why one of the tenant's jobs is waiting, without the details for operators."""
        found = None if _is_malformed(job_id) else explain(self._queue, job_id, self.partition_key)
        return found and for_customer(found)

    async def aexplain(self, job_id: Key) -> Explanation | None:
        """Asynchronous version of :meth:`explain`."""
        return await sync_to_async(self.explain)(job_id)

    def run_now(self, job_id: Key) -> bool:
        """End a job's delay, snooze or wait for a retry, and return whether it had one."""
        job = self.find(job_id)
        return job is not None and self._queue.run_now(job.id)

    def stop(self, job_id: Key) -> Literal["cancelled", "requested"] | None:
        """Cancel a waiting job, or ask a running one to stop. Return None if it is neither."""
        self._queue.engine.lock_for_writing()
        return self._queue.stop(job.id) if (job := self.find(job_id)) else None

    def cancel(self, ids: Key | Iterable[Key]) -> list[str]:
        """Delete waiting jobs and return the deleted ids."""
        wanted, engine = _well_formed(ids), self._queue.engine
        engine.lock_for_writing()
        tenants = unsent.tenants(self._queue, wanted)
        if rest := [one for one in wanted if one not in tenants]:
            tenants |= {job.id: job.partition_key for job in engine.read_jobs(rest)}
        is_own = {job_id: key == self.partition_key for job_id, key in tenants.items()}
        # find() also follows a unique job that was merged into another.
        return self._queue.cancel(
            [one for one in wanted if (is_own[one] if one in is_own else self.find(one))]
        )

    def requeue(
        self, ids: Key | Iterable[Key] | None = None, *, limit: int = 1000, restart: bool = False
    ) -> Requeued:
        """Requeue these failed jobs, or else the oldest ``limit`` that were not cancelled."""
        queue, key = self._queue, self.partition_key
        if ids is None:
            return queue.requeue(partition_key=key, limit=limit, restart=restart)
        wanted = _well_formed(ids)
        queue.engine.lock_for_writing()
        own = [job.id for job in queue.engine.dead_letters(wanted) if job.partition_key == key]
        return queue.requeue(own, limit=limit, restart=restart)

    def purge(self) -> int:
        """Delete the tenant's waiting jobs and return their number."""
        return self._queue.purge(self.partition_key)

    def estimate(self) -> Estimate | None:
        """Estimate when the tenant's ready and running jobs will finish."""
        return self._queue.estimate(self.partition_key)

    # Limits

    def pause(self) -> None:
        """Start no more of the tenant's jobs until :meth:`resume`."""
        self._queue.pause(self.partition_key)

    def resume(self) -> None:
        """End the tenant's pause or throttle, including one that an operator has started."""
        self._queue.resume(self.partition_key)

    def throttle(self, seconds: Duration | str) -> None:
        """Start none of the tenant's jobs for a duration, or for a ``Retry-After`` header."""
        self._queue.throttle(seconds, self.partition_key)

    async def athrottle(self, seconds: Duration | str) -> None:
        """Asynchronous version of :meth:`throttle`."""
        await sync_to_async(self.throttle)(seconds)

    # Batches

    def batches(
        self, *, unfinished: bool = False, before: Key | None = None, limit: int = 20
    ) -> list[BatchStatus]:
        """Return the tenant's batches, newest first. ``before`` is the previous page's last id."""
        key, before = self.partition_key, before or None
        return self._queue.batches(key, unfinished=unfinished, before=before, limit=limit)

    def find_batch(self, batch_id: Key) -> BatchStatus | None:
        """Return one of the tenant's batches with its counts, or None."""
        return None if _is_malformed(batch_id) else self._own(self._queue.find_batch(batch_id))

    async def afind_batch(self, batch_id: Key) -> BatchStatus | None:
        """Asynchronous version of :meth:`find_batch`."""
        return await sync_to_async(self.find_batch)(batch_id)

    def batch_stages(self, batch_id: Key) -> list[BatchStage]:
        """Return the counts of one of the tenant's batches for each task."""
        if _is_malformed(batch_id):
            return []
        batch_id = checks.check_lookup_id(batch_id, "batch_id")
        return self._queue._batches().stages(batch_id, self.partition_key)

    def batch_failures(self, batch_id: Key, *, limit: int | None = None) -> list[JobStatus]:
        """Return a batch's failed jobs, except any that were enqueued for another tenant."""
        if limit is not None:
            checks.check_integer(limit, "limit", 0, checks.MAX_INT32)
        batch = self.find_batch(batch_id)
        jobs = failed_members(self._queue, batch.id) if batch else ()
        return list(islice(filter(self._own, jobs), limit))

    def batch_results(self, batch_id: Key) -> Iterator[BatchResult]:
        """Iterate over a batch's completed jobs and results, except any of another tenant."""
        batch = self.find_batch(batch_id)
        return filter(self._own, self._queue.batch_results(batch.id) if batch else ())

    def estimate_batch(self, batch_id: Key) -> Estimate | None:
        """Estimate when a batch will finish."""
        batch = self.find_batch(batch_id)
        return self._queue.estimate_batch(batch.id) if batch else None

    def cancel_batch(self, batch_id: Key) -> BatchStatus | None:
        """Cancel or stop a batch's members, and return the batch with its new counts."""
        self._queue._database().lock_for_writing()
        batch = self.find_batch(batch_id)
        return batch and self._queue.cancel_batch(batch.id)


def _is_malformed(value: object) -> bool:
    """Return whether a value is a string that cannot be an id. Other types raise errors later."""
    try:
        checks.check_lookup_id(value, "id")
    except ValidationError:
        return isinstance(value, str)
    return False


def _well_formed(ids: object) -> list[str]:
    given = [ids] if isinstance(ids, str) else ids
    if isinstance(given, list | tuple | set):
        given = [one for one in given if not _is_malformed(one)]
    return checked_ids(given)
