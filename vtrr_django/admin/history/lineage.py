"""Find a job's parent, children and earlier attempts."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from itertools import product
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
from vtrr_django.db.store import Store
from vtrr_django.domain.job import CELERY_MESSAGE, LEASE_TIMEOUT, JobInfo
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.exceptions import OUTAGE_ERRORS, VTRRError
from vtrr_django.models import CompletedJob, FailedAttempt, FailedJob
from vtrr_django.queues.declared import declared_queues
from vtrr_django.queues.registry import live_jobs
from vtrr_django.queues.stats.reader import StatisticsReader
from vtrr_django.routers import queue_databases

MAX_RELATIVES: Final = 20

_CLOCK_DIFFERENCE: Final = timedelta(seconds=5)
"""How far the clock of Redis may be ahead of the database's, which dates the attempts."""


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

    def context(
        self, job_id: str, job: JobInfo | FinishedJob | None, now: datetime | None = None
    ) -> dict[str, Any]:
        """Return the template context. ``job`` is None if it no longer exists."""
        parent_id = job.parent_id if job else None
        finished = self._finished({"parent_id": job_id} | ({"id": parent_id} if parent_id else {}))
        parents = (finished["id"] or self._unfinished(parent_id)) if parent_id else []
        attempts = StatisticsReader(self._queue, Store(self._alias)).attempts(job_id)
        return {
            # IDs are only unique within a queue, so the job's own queue takes precedence.
            "parents": [one for one in parents if one["queue_name"] == self._queue] or parents,
            "children": finished["parent_id"],
            "attempts": [
                {
                    "at": markup.absolute_time(attempt.at, now),
                    "worker": markup.name(attempt.worker_id),
                    "error": markup.name(attempt.error_class),
                    "reason": attempt.reason,
                }
                for attempt in attempts
            ],
            "missing_attempts": _count_missing(job, attempts) if job else 0,
        }

    def _finished(self, lookups: Mapping[str, str]) -> dict[str, list[dict[str, Any]]]:
        """Return the finished jobs that match each column's value, from all databases."""
        found: dict[str, list[dict[str, Any]]] = {column: [] for column in lookups}
        for alias in sorted({self._alias, *queue_databases()}, key=lambda one: one != self._alias):
            # Another queue's outage must not break this page.
            with suppress(*(() if alias == self._alias else OUTAGE_ERRORS)):
                for column, job in Store(alias).with_retries(partial(_matches, alias, lookups)):
                    has_page = history_database(job.queue) == alias
                    url = self._finished_url(type(job), job.queue, job.id) if has_page else ""
                    state = "failed" if isinstance(job, FailedJob) else "completed"
                    found[column].append(_relative(job, state, url))
        return found

    def _unfinished(self, job_id: str) -> list[dict[str, Any]]:
        own = [queue for queue in declared_queues().values() if queue.name == self._queue]
        others = [queue for queue in declared_queues().values() if queue.name != self._queue]
        try:
            jobs = live_jobs(own, job_id) or live_jobs(others, job_id)
        except VTRRError:  # The ID is invalid.
            return []
        return [
            _relative(job, job.state.name.lower(), self._links.job(job.queue, job.id))
            for job in jobs
        ]


def _count_missing(job: JobInfo | FinishedJob, attempts: Sequence[FailedAttempt]) -> int:
    """Return how many of the earlier attempts that a job has counted are not in ``attempts``."""
    expected = job.timeouts
    if CELERY_MESSAGE not in load_options(job.payload):  # Under make_fair(), a retry is a new job.
        expected += job.delivery_count
    if job.timeouts and getattr(job, "error_class", "") in (LEASE_TIMEOUT, STOPPED):
        expected -= 1  # The lease of the last attempt has expired.
    # A requeue resets the job's counts, but keeps its attempts.
    enqueued_at = job.enqueued_at if isinstance(job, JobInfo) else markup.aware(job.created_at)
    listed: int = sum(
        not enqueued_at or one.at >= enqueued_at - _CLOCK_DIFFERENCE for one in attempts
    )
    return max(0, expected - listed)


def _matches(alias: str, lookups: Mapping[str, str]) -> list[tuple[str, FinishedJob]]:
    """Return the newest jobs that match each column's value, with one query for all of them."""
    models: tuple[HistoryModel, ...] = FailedJob, CompletedJob
    queues = {model: names for model in models if (names := queue_names(model, alias))}
    parts, selects, params = list(product(queues, lookups)), [], []
    for index, (model, column) in enumerate(parts):
        rows = all_rows(model, alias).filter(queue__in=queues[model], **{column: lookups[column]})
        rows = rows.order_by("-seq").values_list("seq", "queue", "id", "task_name")
        sql, values = rows[:MAX_RELATIVES].query.get_compiler(alias).as_sql()
        # QuerySet.union() can't do this: SQLite only allows LIMIT in a subquery of a UNION.
        selects.append(f"SELECT {index}, part.* FROM ({sql}) part")  # noqa: S608
        params += values
    sql = f"{' UNION ALL '.join(selects)} ORDER BY 1, 2 DESC"
    return [
        (parts[index][1], parts[index][0](queue=queue, id=job_id, task_name=task))
        for index, _, queue, job_id, task in (Store(alias).read(sql, params) if parts else ())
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
