"""A request to end a running job's process, and its worker's answer. The payload holds both."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from vtrr_django.domain.job import Cause, JobInfo, Outcome, OutcomeKind
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.progress import STOPPED, UNKNOWN_TIME
from vtrr_django.domain.payloads.payload import load_options

FORCE_OPTION: Final = "force_stop"


class ForcedStop(NamedTuple):
    """The value of ``FORCE_OPTION``.

    Attributes:
        enqueued_at: The job's, so that the request doesn't apply once the job has been requeued.
        accepted: Whether the worker can end the job, or None until it has answered.
        worker_id: The worker that has answered. A retry message can move a lease to another one.
    """

    enqueued_at: datetime
    requested_at: datetime
    accepted: bool | None = None
    worker_id: str = ""

    def options(self) -> Mapping[str, Any]:
        times = self.enqueued_at.isoformat(), self.requested_at.isoformat()
        return {FORCE_OPTION: [*times, self.accepted, self.worker_id]}


def forced_stop_of(job: JobInfo | None) -> ForcedStop | None:
    """Return a job's forced stop, if one was requested."""
    if job is None or (stored := load_options(job.payload).get(FORCE_OPTION)) is None:
        return None
    enqueued_at, requested_at = map(datetime.fromisoformat, stored[:2])
    if enqueued_at < (job.enqueued_at or UNKNOWN_TIME):
        return None
    return ForcedStop(enqueued_at, requested_at, *stored[2:4])


def failure(job: JobInfo, token: str) -> Outcome:
    """Return the outcome of a job whose process was ended by a forced stop."""
    return Outcome(
        kind=OutcomeKind.FAIL,
        job_id=job.id,
        token=token,
        reason="JobStopped: The job was forced to stop. It may have done some or all of its work.",
        error_class=STOPPED,
        cause=Cause.STOPPED,
        has_lock=stored_lock(job.payload) is not None,
    )
