"""The methods of ``Queue`` that read its jobs, tenants and statistics."""

from __future__ import annotations

import sys
from collections.abc import Iterable
from dataclasses import dataclass, replace
from functools import cached_property
from typing import TYPE_CHECKING, Any, TypeVar

from asgiref.sync import sync_to_async

from vtrr_django.db.store import Store
from vtrr_django.domain import values as checks
from vtrr_django.domain.chunks import enumerate_limited
from vtrr_django.domain.job import JobInfo, JobPage, PartitionStats, QueueStats
from vtrr_django.domain.job.progress import STOPPED, Progress
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.values import Key
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.unsent import pending as unsent

if TYPE_CHECKING:
    from vtrr_django.queues.stats.reader import StatisticsReader


_Job = TypeVar("_Job", bound=JobStatus)

MAX_PER_PAGE = 1000

_LIVE_STATES = {state.name.lower(): state for state in (State.READY, State.SCHEDULED, State.LEASED)}


@dataclass
class _LazyProgress:
    """Reads a job's progress on first use, so that other callers of ``find()`` save the query."""

    alias: str
    job: JobStatus

    @cached_property
    def progress(self) -> Progress | None:
        from vtrr_django.engines.shared.running_jobs import read_progress  # noqa: PLC0415 - models

        job = self.job
        return read_progress(Store(self.alias), job.queue, {job.id: job.enqueued_at}).get(job.id)


class InspectMixin(BaseQueue):
    """The read-only part of ``Queue``."""

    def jobs(
        self,
        state: str = "ready",
        *,
        partition_key: Key | None = None,
        after: str | None = None,
        limit: int = 50,
    ) -> JobPage:
        """Return a page of ready, scheduled or running jobs.

        Ready jobs are grouped by tenant, in the order they will run. Scheduled jobs are ordered
        by due time, and running jobs by lease expiry. A page takes bounded time in a queue of
        any size. Jobs that change state between pages may be missed or repeated. A page of one
        tenant's scheduled or running jobs can be short or empty and still have a next page.

        Args:
            state: "ready", "scheduled" or "leased" (running).
            partition_key: Return only this tenant's jobs.
            after: The ``next`` value of the previous page. Omit it for the first page.
            limit: The maximum page size, 1 to 1,000.

        Raises:
            ValidationError: An argument is invalid.
        """
        if not isinstance(state, str) or state not in _LIVE_STATES:
            raise ValidationError(
                "state", f"Must be one of {', '.join(_LIVE_STATES)}, not {checks.describe(state)}."
            )
        checks.check_integer(limit, "limit", 1, MAX_PER_PAGE)
        key = checked_key(partition_key)
        return self.engine.jobs(_LIVE_STATES[state], partition_key=key, after=after, limit=limit)

    def job(self, job_id: Key) -> JobInfo | None:
        """Return the ready, scheduled or running job with this id, or None."""
        return self.engine.job(checks.check_lookup_id(job_id, "job_id"))

    def find(self, job_id: Key) -> JobStatus | None:
        """Return whether a job is waiting, running, completed or failed, with its result.

        Return None if the job is unknown, was cancelled or discarded, or has been pruned. If a
        unique job was merged into an identical one, return that.
        """
        job_id = checks.check_lookup_id(job_id, "job_id")
        job = unsent.find(self, job_id) or self.engine.find(job_id)
        if job is None and (other := self.merged_into([job_id]).get(job_id)):
            job = self.engine.find(other)
        return job and with_progress(self, job)

    async def afind(self, job_id: Key) -> JobStatus | None:
        """Asynchronous version of :meth:`find`. It also reads the job's ``progress``."""
        if job := await sync_to_async(self.find)(job_id):
            await sync_to_async(getattr)(job, "progress")
        return job

    def depth(self) -> QueueStats:
        """Count ready, scheduled and running jobs, and the tenants that are waiting.

        This doesn't query the history, so the fields for finished jobs are zero or empty.
        """
        return with_rate(self, self.engine.depth())

    def stats(self) -> dict[str, Any]:
        """Return the queue's counts and most recent runs and failures.

        Keys: ``queue engine paused ready claimed scheduled failed completed
        partitions_waiting oldest_ready_at oldest_wait_seconds recent_failures recent_runs``.
        ``failed`` doesn't count stopped jobs.
        """
        stats = self.engine.stats()
        return {
            "queue": self.name,
            "engine": self.config.engine,
            "paused": stats.paused,
            "ready": stats.ready,
            "claimed": stats.leased,
            "scheduled": stats.scheduled,
            "failed": stats.failed and max(0, stats.failed - self._count_stopped()),
            "completed": stats.completed,
            "partitions_waiting": stats.partitions_waiting,
            "oldest_ready_at": stats.oldest_ready_at,
            "oldest_wait_seconds": stats.oldest_wait_seconds,
            "recent_failures": stats.recent_failures,
            "recent_runs": stats.recent_runs,
        }

    def _count_stopped(self) -> int:
        from vtrr_django.models import FailedJob  # noqa: PLC0415 - the apps may not be loaded on import

        store = self._database()
        rows = FailedJob.objects.using(store.alias).filter(queue=self.name, error_class=STOPPED)
        return store.with_retries(rows.count)

    @property
    def figures(self) -> StatisticsReader:
        """A reader for the statistics that :meth:`measure` has saved."""
        from vtrr_django.queues.stats.reader import StatisticsReader  # noqa: PLC0415 - it imports models

        return StatisticsReader(self.name, self._database())

    def partitions(
        self, partition_key: Key | None = None, *, limit: int = 1000
    ) -> list[PartitionStats]:
        """Return tenants with unfinished jobs or their own settings, most ready jobs first."""
        checks.check_integer(limit, "limit", 0, sys.maxsize)
        return self.engine.partitions(partition_key=checked_key(partition_key), limit=limit)

    async def astats(self) -> dict[str, Any]:
        """Asynchronous version of :meth:`stats`."""
        return await sync_to_async(self.stats)()


def with_rate(queue: BaseQueue, stats: QueueStats) -> QueueStats:
    """Add the effect of the queue's ``RATE`` to its engine's statistics."""
    limiter = queue.limits.limiter
    return stats if limiter is None else limiter.add_status(stats)


def with_progress(queue: BaseQueue, job: _Job) -> _Job:
    """Return a job that can read its ``progress``."""
    return replace(job, progress_source=_LazyProgress(queue.config.database, job))


def checked_key(partition_key: Key | None) -> str | None:
    """Validate an optional tenant key."""
    if partition_key is None:
        return None
    return checks.check_partition_key(partition_key, "partition_key", required=False)


def checked_ids(ids: object) -> list[str]:
    """Validate one id or several, and return them without repetitions."""
    # Iterating over bytes would yield integers, and those are valid ids.
    text = isinstance(ids, (str, bytes, bytearray, memoryview))
    given = ids if isinstance(ids, Iterable) and not text else [ids]
    checked = [
        checks.check_lookup_id(value, f"ids[{index}]")
        for index, value in enumerate_limited(given, "ids")
    ]
    return list(dict.fromkeys(checked))
