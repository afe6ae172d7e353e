"""Search a tenant's or a queue's jobs in every state. No index has their arguments, so this scans.

One search reads a limited number of jobs, and returns the cursors at which the next continues.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from typing import Final

from vtrr_django.db.store import Store
from vtrr_django.domain.job import JobInfo, JobPage
from vtrr_django.domain.job.status import JobStatus, StatusPage
from vtrr_django.engines.shared.history_pages import HistoryPages
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.retry_errors import RetryError, retry_errors
from vtrr_django.queues.reports.search_terms import SearchTerms
from vtrr_django.queues.reports.task_terms import TaskTerm

LIVE_STATES: Final = ("scheduled", "ready", "leased")
STATES: Final = (*LIVE_STATES, "failed", "completed")
"""In the order in which jobs move, so that a search rarely misses one that is moving."""

PAGE_SIZE: Final = 100

# The limits for each state. They are checked after each page.
MAX_PAGES: Final = 200
MAX_CHARACTERS: Final = 20_000_000
MAX_MATCHES: Final = 50


@dataclass
class JobSearch:
    """A search of one tenant's jobs, or of all if ``key`` is None.

    Attributes:
        max_matches: Replaces ``MAX_MATCHES``.
        scanned: The number of jobs that were compared.
        remaining: A cursor for each state that has more jobs.
        errors: The last errors of the retries that were compared, by job ID. They are not read if
            the text is a job's ID.
    """

    queue: Queue
    key: str | None
    terms: SearchTerms
    max_matches: int | None = None
    scanned: int = 0
    remaining: dict[str, str] = field(default_factory=dict)
    errors: dict[str, RetryError] = field(default_factory=dict)
    _is_id: bool = False
    _found: dict[tuple[str, datetime | None], JobInfo | JobStatus] = field(default_factory=dict)

    @property
    def jobs(self) -> list[JobInfo | JobStatus]:
        """The matches, most recently enqueued first. They remain if a store fails midway."""
        return sorted(
            self._found.values(),
            key=lambda job: (job.enqueued_at.timestamp() if job.enqueued_at else 0.0, job.id),
            reverse=True,
        )

    def look_up(self, state: str = "") -> None:
        """Find a job by its ID, even if it is too old for the scan. It must be in a given state."""
        for job_id in self.terms.job_ids:
            with suppress(ValidationError):  # The text is not an ID.
                job = self.queue.find(job_id)
                if job is None or self.key not in (None, job.partition_key):
                    continue
                self._is_id = True
                if self.terms.match_task(job) and (not state or state == self._state_of(job)):
                    self._found[job.id, job.enqueued_at] = job

    def _state_of(self, job: JobStatus) -> str:
        """Return one of ``STATES``. A status doesn't distinguish ready from scheduled jobs."""
        live = self.queue.job(job.id) if job.finished_at is None else None
        return live.state.name.lower() if live else job.status

    def scan(self, cursors: Mapping[str, str | None]) -> None:
        """Search these states, each from its cursor or from the start."""
        for state in filter(cursors.__contains__, STATES):
            if state not in LIVE_STATES:
                self.queue.archive()
            if after := self._scan(state, cursors[state]):
                self.remaining[state] = after

    def _scan(self, state: str, after: str | None) -> str | None:
        characters = matches = 0
        max_matches = self.max_matches or MAX_MATCHES
        for _ in range(MAX_PAGES):
            page = self._page(state, after)
            self.scanned += len(page.jobs)
            if isinstance(page, JobPage) and self.terms.has_errors and not self._is_id:
                self.errors |= retry_errors(self.queue, page.jobs)
            for job in page.jobs:
                characters += len(job.payload)
                if self._match(job):
                    self._found[job.id, job.enqueued_at] = job
                    matches += 1
            after = page.next
            if after is None or characters >= MAX_CHARACTERS or matches >= max_matches:
                break
        return after

    def _match(self, job: JobInfo | JobStatus) -> bool:
        error = job if isinstance(job, JobStatus) else self.errors.get(job.id)
        return self.terms.match(job, error)

    def _page(self, state: str, after: str | None) -> JobPage | StatusPage:
        if state in LIVE_STATES:
            return self.queue.jobs(state, partition_key=self.key, after=after, limit=PAGE_SIZE)
        history = HistoryPages(Store(self.queue.config.database), self.queue.name, self.key)
        return history.page(state, after, PAGE_SIZE, details=False)


def find_celery_task(queue: Queue, task_id: str) -> JobStatus | None:
    """Return the newest job with this Celery task ID, if the queue is used by ``make_fair()``."""
    if not queue.holds_for:
        return None
    search = JobSearch(queue, None, SearchTerms(TaskTerm(), task_id, see_payloads=False))
    for state in STATES:
        search.scan({state: None})
        if search.jobs:
            return queue.find(search.jobs[0].id)
    return None
