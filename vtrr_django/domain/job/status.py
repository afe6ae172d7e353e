"""The value that ``Queue.find()`` returns."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Literal

from vtrr_django.domain.attempts import Attempt
from vtrr_django.domain.job import JobInfo, NewJob
from vtrr_django.domain.job.batch_status import BATCH_OPTION
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.progress import STOPPED, Progress, has_stop_option
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import (
    load_options,
    load_payload,
    load_result,
    restore_arguments,
)
from vtrr_django.domain.payloads.typed_values import unpack

Status = Literal["waiting", "running", "completed", "failed"]

STORED_FIELDS = "task_name payload partition_key weight delivery_count timeouts msg_id"
"""The fields of ``JobStatus`` that every table and every value for a job has under these names."""


@dataclass(frozen=True, kw_only=True, slots=True)
class JobStatus:
    """A snapshot of a job in any state.

    Attributes:
        id: The job's id. ``queue``, ``task_name``, ``partition_key``, ``weight``, ``priority``,
            ``msg_id`` and ``enqueued_at`` are also as it was enqueued.
        status: "waiting", "running", "completed" or "failed".
        payload: The JSON text ``{"args": [...], "kwargs": {...}}``.
        worker_id: The worker of the current or last run. None while the job is waiting.
        started_at: When that run started.
        finished_at: When the job completed or failed.
        result_json: The return value as it is stored, or None if it was not stored or has expired.
        reason: Why the job failed. ``error_class`` and ``traceback`` describe the exception.
        earlier_attempts: Expired leases, and the retries of a task that stores results. A completed
            job keeps them as long as its result.
    """

    id: str
    queue: str
    status: Status
    task_name: str
    payload: str
    partition_key: str
    weight: int
    priority: int
    delivery_count: int
    timeouts: int
    msg_id: str | None
    enqueued_at: datetime | None
    worker_id: str | None
    started_at: datetime | None
    finished_at: datetime | None = None
    result_json: str | None = None
    reason: str = ""
    error_class: str = ""
    traceback: str = ""
    earlier_attempts: tuple[Attempt, ...] = ()
    progress_source: Any = field(default=None, repr=False, compare=False)

    @property
    def progress(self) -> Progress | None:
        """What the job last reported, if anything. The first access makes a query."""
        return self.progress_source and self.progress_source.progress  # type: ignore[no-any-return]

    @property
    def stop_requested(self) -> bool:
        """Whether the job was asked to stop while it was running. See also :attr:`stopped`."""
        return has_stop_option(load_options(self.payload), self.enqueued_at)

    @property
    def stopped(self) -> bool:
        """Whether the job has failed with ``JobStopped``."""
        return self.error_class == STOPPED

    @property
    def batch_id(self) -> str | None:
        """The id of the batch that this job is a member or the callback of, if any."""
        return load_options(self.payload).get(BATCH_OPTION)

    @property
    def args(self) -> list[Any]:
        """The task's positional arguments."""
        return restore_arguments(*load_payload(self.payload), load_options(self.payload))[0]

    @property
    def kwargs(self) -> dict[str, Any]:
        """The task's keyword arguments, or the message's fields."""
        return restore_arguments(*load_payload(self.payload), load_options(self.payload))[1]

    @property
    def has_result(self) -> bool:
        """Whether a return value is available. The value itself may be None."""
        return self.result_json is not None

    @property
    def result(self) -> Any:
        """The task's return value, or None if there is none."""
        return None if self.result_json is None else unpack(load_result(self.result_json), "result")


@dataclass(frozen=True, kw_only=True, slots=True)
class BatchResult(JobStatus):
    """A completed member of a batch. If its job was pruned, only ``id`` and ``queue`` are known.

    Attributes:
        result_expired: Its result is gone because of its age, or may be if its task is
            unknown. It is False for a task that stores no result.
    """

    result_expired: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class StatusPage:
    """A page of jobs. ``next`` is the next page's cursor, or None. The last page can be empty."""

    jobs: list[JobStatus]
    next: str | None = None


def status_of(job: Any, queue: str, status: Status, **others: Any) -> JobStatus:
    """Build a status from a job's id and ``STORED_FIELDS``, and the ``others`` that it lacks."""
    stored = {name: getattr(job, name) for name in STORED_FIELDS.split() if name not in others}
    return JobStatus(id=job.id, queue=queue, status=status, **stored, **others)


def new_job_status(job: NewJob, queue: str, status: Status, since: datetime | None) -> JobStatus:
    """Return the status of a job that no store has, because it is unsent or was pruned."""
    others = {"priority": job.priority, "timeouts": 0, "worker_id": None, "started_at": None}
    msg_id = given_msg_id(job.msg_id, job.payload)
    return status_of(job, queue, status, msg_id=msg_id, enqueued_at=since, **others)


def unfinished_status(job: JobInfo, earlier_attempts: tuple[Attempt, ...] = ()) -> JobStatus:
    """Return the status of a ready, scheduled or leased job."""
    return status_of(
        job,
        job.queue,
        "running" if job.state is State.LEASED else "waiting",
        priority=job.priority,
        enqueued_at=job.enqueued_at,
        worker_id=job.worker_id,
        started_at=job.leased_at,
        earlier_attempts=earlier_attempts,
    )
