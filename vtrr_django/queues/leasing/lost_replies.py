"""Recognize an outcome that the store has saved, although its reply never arrived."""

from __future__ import annotations

from collections.abc import Sequence

from django.db import Error

from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.exceptions import VTRRError
from vtrr_django.execution.logs import job_extra, label, logger
from vtrr_django.queues.enqueuing.base import BaseQueue

_STATUS = {OutcomeKind.ACK: "completed", OutcomeKind.FAIL: "failed"}


def confirm(
    queue: BaseQueue, outcomes: Sequence[Outcome], done: Sequence[bool], worker_id: str
) -> list[bool]:
    """Return whether each outcome was saved, including by an earlier call whose reply was lost."""
    confirmed = list(done)
    for index, outcome in enumerate(outcomes):
        # The recorder only knows a lease until a reply to its outcome arrives.
        if done[index] or (job := outcome.job) is None or not queue.recorder.knows_job(job.token):
            continue
        try:
            confirmed[index] = _shows(queue.engine.find(job.id), job, outcome.kind, worker_id)
        except (VTRRError, Error) as error:  # The caller must still get the jobs that it leased.
            message = "Could not check whether the outcome of job %s was saved: %s"
            logger.warning(message, label(job), error, extra=job_extra(job, worker_id))
            break
    return confirmed


def _shows(found: JobStatus | None, job: LeasedJob, kind: OutcomeKind, worker_id: str) -> bool:
    """Return whether the job's current status, ``found``, shows that this outcome was saved."""
    if found is None or found.timeouts > job.timeouts:
        return False
    if kind is OutcomeKind.RETRY:
        return found.delivery_count > job.delivery_count
    if found.started_at is None:
        return kind is OutcomeKind.SNOOZE
    is_this_run = found.worker_id == worker_id and found.started_at < job.lease_expires_at
    return is_this_run and found.status == _STATUS.get(kind)
