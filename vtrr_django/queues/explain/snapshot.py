"""Load the state of a queue that explanations need."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime
from functools import cache, cached_property
from typing import Final, NamedTuple

from vtrr_django.domain.job import JobInfo, PartitionStats
from vtrr_django.domain.job.locks import Request, stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.queues.inspect import MAX_PER_PAGE, InspectMixin, with_rate

MAX_AHEAD: Final = 100
"""How many of a tenant's ready jobs are read to find a job's position."""


class JobLock(NamedTuple):
    """A job's own request for its lock, and the requests that hold that lock."""

    own: Request | None
    holders: list[Request]


class Snapshot:
    """One queue's state. Each part is read once, when it is first needed.

    ``depth`` doesn't count the waiting jobs, so that other tenants' backlogs cost nothing.
    """

    def __init__(self, queue: InspectMixin) -> None:
        self.queue, self.depth = queue, with_rate(queue, queue.engine.status())
        self.now = self.depth.now or datetime.now(UTC)
        self.tenant = cache(self._tenant)
        self.first_ready = cache(self._first_ready)
        self.is_stuck = cache(self._is_stuck)
        self._locks: dict[str, JobLock] = {}

    def is_due(self, job: JobInfo) -> bool:
        """Return whether a waiting job is ready, or the next lease will make it ready."""
        return job.state is State.READY or job.ready_at is None or job.ready_at <= self.now

    def lock(self, job: JobInfo) -> JobLock:
        """Return the state of a job's lock. The job must have one."""
        self.load_locks([job])
        return self._locks[job.id]

    def load_locks(self, jobs: Iterable[JobInfo]) -> None:
        """Read the locks of several jobs at once, so that :meth:`lock` needs no query for each."""
        digests = {
            job.id: lock.digest(job.partition_key)
            for job in jobs
            if job.id not in self._locks and (lock := stored_lock(job.payload))
        }
        if not digests:
            return
        locks = self.queue.locks
        own = {one.id: one for one in locks.requests([*digests]) if one.digest == digests[one.id]}
        first = locks.of_locks([*digests.values()])
        for job_id, digest in digests.items():
            holders = [one for one in first.get(digest, []) if one.is_holder]
            self._locks[job_id] = JobLock(own.get(job_id), holders)

    def _tenant(self, key: str) -> PartitionStats:
        [stats] = self.queue.partitions(key) or [PartitionStats(partition_key=key)]
        return stats

    def _first_ready(self, key: str) -> list[JobInfo]:
        return self.queue.jobs(partition_key=key, limit=MAX_AHEAD).jobs

    def _is_stuck(self, key: str) -> bool:
        return bool(self.queue.engine.stuck_partitions([key]))

    @cached_property
    def has_workers(self) -> bool:
        """Whether a worker was seen in the last minute. A new one leases before it reports."""
        from vtrr_django.queues.stats.reader import ALIVE, is_active  # noqa: PLC0415 - it imports models

        if any(is_active(worker, self.now) for worker in self.queue.figures.workers()):
            return True
        return any(job.leased_at and self.now - job.leased_at <= ALIVE for job in self.leases)

    @cached_property
    def leases(self) -> list[JobInfo]:
        """The unexpired leases. The next lease reclaims the others."""
        jobs = self.queue.jobs("leased", limit=MAX_PER_PAGE).jobs if self.depth.leased else []
        return [job for job in jobs if job.lease_expires_at and job.lease_expires_at > self.now]

    @cached_property
    def free_slots(self) -> int:
        """The workers' idle slots. The jobs of one prefetch have the same lease time."""
        from vtrr_django.queues.stats.capacity import read_slots  # noqa: PLC0415 - it imports models

        queue = self.queue
        reported = read_slots(queue.figures.store, [queue.name]).total()
        slots = max(reported, queue.config.max_concurrency)
        slots = min(slots, queue.config.limit or slots)
        return slots - len({job.leased_at for job in self.leases})
