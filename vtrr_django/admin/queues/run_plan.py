"""The jobs that "Run now" was chosen for. Forms carry them between requests as a signed token."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final, NamedTuple

from django.core import signing
from django.utils.translation import gettext

from vtrr_django.admin.bulk import confirmation
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.postponement import is_known_retry
from vtrr_django.domain.job.states import State
from vtrr_django.exceptions import ValidationError

SALT: Final = "vtrr_django.admin.queues.run_plan"


class PlannedJob(NamedTuple):
    """A job as it was found. Unless ``is_retry``, it may have been delayed on purpose."""

    task_name: str
    delivery_count: int
    is_retry: bool

    @classmethod
    def of(cls, job: JobInfo) -> PlannedJob:
        # The only delay that a leased job can have is that of a Celery retry.
        is_retry = job.state is State.LEASED or is_known_retry(job)
        return cls(job.task_name, job.delivery_count, is_retry)


@dataclass
class RunPlan:
    """All jobs are found before the first one runs, so one that fails again cannot run twice.

    Attributes:
        jobs: The jobs that remain to be run, by ID.
        cursors: Where the search for retries continues, if it has not reached the end.
        scanned: The number of jobs that the search has read.
        unrecognized: The number of Celery retries that it has found, but that cannot be run.
        paused: How many of the jobs that are ``done`` a pause keeps from starting.
    """

    jobs: dict[str, PlannedJob] = field(default_factory=dict)
    cursors: dict[str, str] = field(default_factory=dict)
    scanned: int = 0
    unrecognized: int = 0
    done: int = 0
    skipped: int = 0
    paused: int = 0

    def is_unchanged(self, job: JobInfo) -> bool:
        """Return whether a job still has the delay that the user has confirmed."""
        return PlannedJob.of(job) == self.jobs[job.id]

    def to_token(self, queue: str) -> str:
        return signing.dumps(vars(self), salt=f"{SALT}:{queue}", compress=True)

    @classmethod
    def from_token(cls, queue: str, token: str) -> RunPlan:
        """Reverse ``to_token()``, or raise ValidationError."""
        try:
            fields = signing.loads(token, salt=f"{SALT}:{queue}", max_age=confirmation.MAX_AGE)
        except signing.BadSignature as error:
            problem = gettext("It has expired or is not valid. Select the jobs again.")
            raise ValidationError("confirmation", problem) from error
        jobs = {job_id: PlannedJob(*values) for job_id, values in fields.pop("jobs").items()}
        return cls(jobs, **fields)
