"""Find the jobs that are waiting for a retry. No index has them, so this scans like any search."""

from __future__ import annotations

from collections.abc import Mapping

from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.postponement import postponement_of
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.queues.explain import job_reasons
from vtrr_django.queues.explain.snapshot import Snapshot
from vtrr_django.queues.queue import Queue
from vtrr_django.reports.job_search import JobSearch
from vtrr_django.reports.search_terms import SearchTerms


class RetrySearch(JobSearch):
    """A search by tenant and part of a task's name.

    It includes jobs that have failed before, if the reason for their delay was not recorded.
    """

    def __init__(
        self, queue: Queue, key: str | None, task: str, max_matches: int | None = None
    ) -> None:
        super().__init__(queue, key, SearchTerms(task, "", see_payloads=False), max_matches)
        self.snapshot = Snapshot(queue)

    @property
    def retries(self) -> list[JobInfo]:
        """The matches, in the order in which they are due."""
        return [job for job in self._found.values() if isinstance(job, JobInfo)]

    def scan(self, cursors: Mapping[str, str | None]) -> None:
        """Continue from ``cursors``, or start if there are none."""
        # Celery's self.retry() usually keeps the job's lease.
        states = ("scheduled", "leased") if self.queue.config.celery_queue else ("scheduled",)
        started = {state: cursors[state] for state in states if state in cursors}
        super().scan(started or dict.fromkeys(states))

    def _match(self, job: JobInfo | JobStatus) -> bool:
        if not (isinstance(job, JobInfo) and self.terms.match_task(job)):
            return False
        if job.state is State.LEASED:
            return job_reasons.retry(self.snapshot, job) is not None
        return postponement_of(job).code == "retry"
