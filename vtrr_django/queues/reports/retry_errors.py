"""Read the last errors of the jobs that are waiting for a retry."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.postponement import MAX_TEXT_LENGTH, postponement_of
from vtrr_django.domain.job.states import State
from vtrr_django.models import FailedAttempt
from vtrr_django.queues.queue import Queue


class RetryError(NamedTuple):
    """The error of a job's last attempt."""

    error_class: str
    reason: str


def retry_errors(queue: Queue, jobs: Sequence[JobInfo]) -> dict[str, RetryError]:
    """Return the errors of one page of jobs by ID, with at most one query.

    A job stores at most the start of its error. The statistics have the newest errors in full.
    """
    errors, incomplete = {}, []
    for job in jobs:
        code, error_class, text = postponement_of(job)
        if job.state is State.LEASED:
            if queue.config.celery_queue:  # Celery's self.retry() can keep the lease.
                incomplete.append(job)
        elif code == "retry" or (job.is_set_aside and job.delivery_count):
            if text:
                errors[job.id] = RetryError(error_class, text)
            if not text or len(text) > MAX_TEXT_LENGTH:
                incomplete.append(job)
    attempts = _last_attempts(queue, incomplete)
    for job in incomplete:
        attempt = attempts.get(_attempted_id(queue, job))
        if attempt is not None and _is_last(attempt, job):
            errors[job.id] = RetryError(attempt.error_class, attempt.reason)
    return errors


def _is_last(attempt: FailedAttempt, job: JobInfo) -> bool:
    """Return whether a job is waiting because of this attempt. Workers record them late."""
    if job.state is State.LEASED:
        return job.leased_at is not None and attempt.at >= job.leased_at
    return bool(attempt.reason.startswith(postponement_of(job).text[:MAX_TEXT_LENGTH]))


def _attempted_id(queue: Queue, job: JobInfo) -> str:
    """Under make_fair(), a retry is a new job, and its parent is the attempt that failed."""
    is_copy = queue.holds_for and job.state is not State.LEASED and not postponement_of(job).text
    return job.parent_id if is_copy and job.parent_id else job.id


def _last_attempts(queue: Queue, jobs: Sequence[JobInfo]) -> dict[str, FailedAttempt]:
    if not jobs:
        return {}
    store, ids = queue.figures.store, [_attempted_id(queue, job) for job in jobs]
    rows = FailedAttempt.objects.using(store.alias).filter(queue=queue.name, job_id__in=ids)
    return store.with_retries(lambda: {row.job_id: row for row in rows.order_by("at", "pk")})
