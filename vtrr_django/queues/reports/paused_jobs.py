"""Find the waiting jobs that a pause holds back."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Final

from vtrr_django.domain.job import JobInfo, PartitionStats, QueueStats
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.queues.by_task.names import is_paused
from vtrr_django.queues.by_task.pages import pages
from vtrr_django.queues.queue import Queue

# The limits of a count, which reads the jobs. They are checked after each page.
MAX_PAGES: Final = 20
MAX_CHARACTERS: Final = 5_000_000


def paused_ids(queue: Queue, depth: QueueStats, jobs: Iterable[JobInfo | JobStatus]) -> set[str]:
    """Return the jobs whose queue, tenant or task is paused. The caller omits running ones."""
    if not (jobs := list(jobs)):
        return set()
    keys = queue.engine.paused_partitions({job.partition_key for job in jobs})
    return {
        job.id
        for job in jobs
        if depth.paused
        or job.partition_key in keys
        or is_paused(queue, depth.task_pauses, job.task_name)
        or (isinstance(job, JobInfo) and job.is_set_aside)
    }


def is_waiting(job: JobInfo | JobStatus) -> bool:
    """Return whether a job is ready or scheduled."""
    return job.state is not State.LEASED if isinstance(job, JobInfo) else job.status == "waiting"


@dataclass
class SetAsideJobs:
    """How many jobs of paused tasks each tenant has. The engines count them as scheduled."""

    counts: Counter[str] = field(default_factory=Counter)
    is_complete: bool = True

    def at_most(self, tenant: PartitionStats) -> int:
        """Return a tenant's count, or its upper limit if some jobs were not counted."""
        return self.counts[tenant.partition_key] if self.is_complete else tenant.scheduled


def count_set_aside(queue: Queue, depth: QueueStats, key: str | None = None) -> SetAsideJobs:
    """Count the jobs of one tenant, or of all. This makes no query unless a task is paused."""
    found, characters = SetAsideJobs(), 0
    if not (depth.task_pauses.names and depth.scheduled):
        return found
    read = pages(queue.engine, State.SCHEDULED, key, queue.engine.set_aside_cursor)
    for number, page in enumerate(read, 1):
        found.counts.update(job.partition_key for job in page.jobs)
        characters += sum(len(job.payload) for job in page.jobs)
        if number >= MAX_PAGES or characters >= MAX_CHARACTERS:
            found.is_complete = page.next is None
            break
    return found
