"""Find a job's parent, children and earlier attempts."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from datetime import datetime
from functools import cache, partial
from typing import Any, Final

from vtrr_django.admin import markup
from vtrr_django.admin.history_queries import (
    FinishedJob,
    HistoryModel,
    all_rows,
    history_database,
    queue_names,
)
from vtrr_django.admin.links import Links
from vtrr_django.admin.markup import state_label
from vtrr_django.domain.job import JobInfo
from vtrr_django.engines.sql.store import Store
from vtrr_django.exceptions import VTRRError
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.overview import OUTAGE_ERRORS
from vtrr_django.queues.registry import all_queues, live_jobs
from vtrr_django.routers import queue_databases
from vtrr_django.stats.reader import Reader

MAX_RELATIVES: Final = 20


class Lineage:
    """The relatives of a job in ``queue``. They can be in any queue.

    ``finished_url`` takes the model, queue and ID of a finished job and returns its URL.
    """

    def __init__(
        self,
        queue: str,
        alias: str,
        links: Links,
        finished_url: Callable[[HistoryModel, str, str], str],
    ) -> None:
        self._queue = queue
        self._alias = alias
        self._links = links
        self._finished_url = finished_url
        self._queue_names = cache(queue_names)

    def context(
        self, job_id: str, parent_id: str | None, now: datetime | None = None
    ) -> dict[str, Any]:
        """Return the template context."""
        parents = (self._finished(id=parent_id) or self._unfinished(parent_id)) if parent_id else []
        attempts = Reader(self._queue, Store(self._alias)).attempts(job_id)
        return {
            # IDs are only unique within a queue, so the job's own queue takes precedence.
            "parents": [job for job in parents if job["queue_name"] == self._queue] or parents,
            "children": self._finished(parent_id=job_id),
            "attempts": [
                {
                    "at": markup.absolute_time(attempt.at, now),
                    "worker": markup.name(attempt.worker_id),
                    "error": markup.name(attempt.error_class),
                    "reason": attempt.reason,
                }
                for attempt in attempts
            ],
        }

    def _finished(self, **filters: str) -> list[dict[str, Any]]:
        jobs = Store(self._alias).with_retries(partial(self._finished_in, self._alias, filters))
        for alias in sorted(queue_databases() - {self._alias}):
            with suppress(*OUTAGE_ERRORS):  # Another queue's outage must not break this page.
                jobs += Store(alias).with_retries(partial(self._finished_in, alias, filters))
        return jobs

    def _finished_in(self, alias: str, filters: dict[str, str]) -> list[dict[str, Any]]:
        jobs = []
        for model, state in ((FailedJob, "failed"), (CompletedJob, "completed")):
            queues = self._queue_names(model, alias)
            rows = all_rows(model, alias).filter(queue__in=queues, **filters).order_by("-seq")
            for job in rows.only("queue", "id", "task_name")[:MAX_RELATIVES]:
                has_page = history_database(job.queue) == alias
                url = self._finished_url(model, job.queue, job.id) if has_page else ""
                jobs.append(_relative(job, state, url))
        return jobs

    def _unfinished(self, job_id: str) -> list[dict[str, Any]]:
        own = [queue for queue in all_queues() if queue.name == self._queue]
        others = [queue for queue in all_queues() if queue.name != self._queue]
        try:
            jobs = live_jobs(own, job_id) or live_jobs(others, job_id)
        except VTRRError:  # The ID is invalid.
            return []
        return [
            _relative(job, job.state.name.lower(), self._links.job(job.queue, job.id))
            for job in jobs
        ]


def _relative(job: JobInfo | FinishedJob, state: str, url: str) -> dict[str, Any]:
    return {
        "id": markup.name(job.id),
        "queue": markup.name(job.queue),
        "queue_name": job.queue,
        "task": markup.name(job.task_name),
        "state": state_label(state),
        "url": url,
    }
