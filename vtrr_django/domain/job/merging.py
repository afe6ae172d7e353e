"""Compute the changes that merge requests or duplicates into a unique job."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from functools import cached_property
from typing import Any, Final, NamedTuple

from vtrr_django.domain.job import JobInfo, NewJob, expiry_time
from vtrr_django.domain.job.batch_status import owner_options, owners
from vtrr_django.domain.job.progress import has_stop_option
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import draft_key, is_unique
from vtrr_django.domain.payloads.payload import change_options, load_options

EXPIRED_OPTION: Final = "expired"
"""The payload option of a unique job that a worker is about to fail because it has expired.

False, which is never stored, marks a leased job that was checked and had not expired.
"""


class UniqueRequest(NamedTuple):
    """The payload options of one enqueue call, and its time by the store's clock."""

    options: Mapping[str, Any]
    made_at: datetime


@dataclass(frozen=True)
class StoredJob:
    """A waiting or running job as it was at ``read_at`` (store time), to compute a change from."""

    id: str
    partition_key: str
    task_name: str
    payload: str
    msg_id: str | None
    is_leased: bool
    enqueued_at: datetime
    read_at: datetime

    @cached_property
    def options(self) -> dict[str, Any]:
        return load_options(self.payload)

    @property
    def request(self) -> UniqueRequest:
        return UniqueRequest(self.options, self.enqueued_at)

    @property
    def is_closed(self) -> bool:
        """Whether the job was stopped or found expired, so no duplicate may be merged into it."""
        return EXPIRED_OPTION in self.options or has_stop_option(self.options, self.enqueued_at)

    @property
    def has_steps(self) -> bool:
        """Whether the job will resume from saved steps, instead of doing all of its work."""
        return STEPS_OPTION in self.options and not self.is_closed

    @property
    def has_expired(self) -> bool:
        return self.seconds_left <= 0

    @property
    def seconds_left(self) -> float:
        return self._seconds_left(self.request)

    def _seconds_left(self, request: UniqueRequest) -> float:
        if (deadline := expiry_time(request.options, request.made_at)) is None:
            return float("inf")
        now = datetime.now(UTC) if isinstance(request.options["expires"], str) else self.read_at
        return (deadline - now).total_seconds()

    def serving(self, requests: Sequence[UniqueRequest]) -> dict[str, Any]:
        """Return the option changes that give the job its duplicates' batches and latest expiry."""
        requests = [self.request, *requests]
        options = owner_options(owner for one in requests for owner in owners(one.options))
        if is_unique(self.msg_id):
            latest = max(requests, key=self._seconds_left)
            options["expires"] = expires = latest.options.get("expires")
            if isinstance(expires, int | float):
                options["expires"] += (latest.made_at - self.enqueued_at).total_seconds()
        return {name: new for name, new in options.items() if new != self.options.get(name)}

    def covers(self, job: NewJob) -> bool:
        """Return whether a new duplicate could be merged into this job without changing it."""
        return not self.serving([UniqueRequest(load_options(job.payload), self.read_at)])

    def change(
        self,
        options: Mapping[str, Any] | None = None,
        *,
        msg_id: str | None = None,
        absorbs: Iterable[StoredJob] = (),
    ) -> Change:
        """Describe an update of this job, and the duplicates to delete. None removes an option."""
        payload = change_options(self.payload, options) if options else self.payload
        return Change(self, payload, msg_id or self.msg_id, tuple(absorbs))


class Change(NamedTuple):
    """A job's new payload and ``msg_id``. ``absorbs`` are the waiting duplicates to delete."""

    job: StoredJob
    payload: str
    msg_id: str | None
    absorbs: tuple[StoredJob, ...]


def has_yielded(job: JobInfo | None) -> bool:
    """Return whether a job has saved steps and is ready to resume."""
    return (
        job is not None and job.state is State.READY and STEPS_OPTION in load_options(job.payload)
    )


def revived(job: NewJob) -> NewJob:
    """Prepare a failed job for requeueing. A unique job gets a temporary ``msg_id``."""
    if not is_unique(job.msg_id):
        return job
    if EXPIRED_OPTION in load_options(job.payload):
        job = job._replace(payload=change_options(job.payload, {EXPIRED_OPTION: None}))
    return job._replace(msg_id=draft_key(str(job.msg_id)))
