"""Find the jobs that are waiting for a retry. No index has them, so this scans like any search."""

from __future__ import annotations

from collections.abc import Mapping

from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.postponement import postponement_of
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.inspect import checked_key
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.job_search import JobSearch
from vtrr_django.queues.reports.search_terms import SearchTerms
from vtrr_django.queues.reports.task_terms import TaskTerm


class RetrySearch(JobSearch):
    """A search by tenant and task.

    It includes jobs that have failed before, if the reason for their delay was not recorded.

    Attributes:
        unrecognized: The number of jobs that have the long lease of a Celery retry, but no failed
            attempt in the statistics. They might be running, so ``run_now()`` skips them.
    """

    def __init__(
        self, queue: Queue, key: str | None, task: TaskTerm, max_matches: int | None = None
    ) -> None:
        # On SQL, each page of one tenant's scheduled jobs would look up every possible priority.
        super().__init__(queue, None, SearchTerms(task, "", see_payloads=False), max_matches)
        self._tenant = checked_key(key)
        self.snapshot = Snapshot(queue)
        self.unrecognized = 0

    def find(self, cursors: Mapping[str, str]) -> list[JobInfo]:
        """Return the retries after ``cursors``, or the first ones if that is empty."""
        # Celery's self.retry() can keep the job's lease.
        states = ("scheduled", "leased") if self.queue.config.celery_queue else ("scheduled",)
        self.scan({one: cursors[one] for one in states if one in cursors} or dict.fromkeys(states))
        found = [job for job in self._found.values() if isinstance(job, JobInfo)]
        retries = [
            job
            for job in found
            if job.state is State.SCHEDULED or job_reasons.retry(self.snapshot, job)
        ]
        self.unrecognized = len(found) - len(retries)
        return retries

    def _match(self, job: JobInfo | JobStatus) -> bool:
        if self._tenant not in (None, job.partition_key) or not self.terms.match_task(job):
            return False
        if isinstance(job, JobInfo) and job.state is State.LEASED:
            return job_reasons.has_retry_lease(self.snapshot, job)
        return isinstance(job, JobInfo) and postponement_of(job).code == "retry"
