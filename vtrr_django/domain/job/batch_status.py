"""The values that describe a batch, and how a job names its batch."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any, Final

from vtrr_django.domain.payloads.payload import load_options

BATCH_OPTION: Final = "vtrr_batch"
"""The payload option with the batch id of a member or a callback."""

BATCH_MARK: Final = f'"{BATCH_OPTION}":"'
"""Stores find the option by this text, so that they don't parse every payload."""

OWNERS_OPTION: Final = "vtrr_owners"
"""The payload option that lists a shared job's batches. "" means a request outside any batch."""

BATCH_ID_LENGTH: Final = 36
MAX_NAME_LENGTH: Final = 200

COUNTS: Final = ("total", "completed", "failed", "cancelled", "pending")

_LATER_CALLBACK: Final = "-vtrr-callback-"


@dataclass(frozen=True, kw_only=True, slots=True)
class BatchStatus:
    """A snapshot of a batch.

    Attributes:
        name: The text that was passed to ``batch()``, if any. Escape it like any user input.
        callback: The name of the callback's task, if there is one.
        failed: Members that failed permanently or were stopped.
        cancelled: Members that were removed while they were waiting.
        pending: Members that are waiting or running.
        finished_at: When the callback was enqueued, which is just after the last member ended.
            It is None again once a member has been requeued.
        run: 1 at first. It increases whenever a requeued member reopens the finished batch.
    """

    id: str
    queue: str
    partition_key: str
    callback: str | None
    total: int
    completed: int
    failed: int
    cancelled: int
    pending: int
    created_at: datetime
    cancel_requested_at: datetime | None
    finished_at: datetime | None
    name: str | None = None
    run: int = 1

    def summary(self, *, only_stopped: bool = False) -> dict[str, Any]:
        """Return the callback's argument. ``only_stopped`` means that no failure was an error."""
        if self.cancel_requested_at:
            outcome = "cancelled"
        elif self.failed and not only_stopped:
            outcome = "failed"
        else:
            outcome = "completed" if self.completed == self.total else "cancelled"
        return {name: getattr(self, name) for name in ("id", *COUNTS, "run")} | {"outcome": outcome}


@dataclass(frozen=True, kw_only=True, slots=True)
class BatchStage:
    """The counts of a batch's members that have the same task. See :class:`BatchStatus`.

    Attributes:
        task_name: The task. It is empty for the members that 0.6.0 or an earlier release added.
    """

    task_name: str
    total: int
    completed: int
    failed: int
    cancelled: int
    pending: int


def callback_id(batch_id: str, run: int) -> str:
    """Return the id of the callback's job for one run of a batch."""
    return batch_id if run <= 1 else f"{batch_id}{_LATER_CALLBACK}{run}"


def batch_of_callback(job_id: str) -> str:
    """Reverse :func:`callback_id`. Any other id is returned unchanged."""
    return job_id.partition(_LATER_CALLBACK)[0]


def batches_of(payload: str) -> list[str]:
    """Return the ids of a job's batches from its payload, which must name at least one."""
    if OWNERS_OPTION in payload:
        return list(filter(None, owners(load_options(payload))))
    return [payload.rpartition(BATCH_MARK)[2][:BATCH_ID_LENGTH]]


def owners(options: Mapping[str, Any] | None) -> list[str]:
    """Return the batches that requested a job, and "" if it was also requested outside any."""
    options = options if isinstance(options, Mapping) else {}
    return options.get(OWNERS_OPTION) or [options.get(BATCH_OPTION, "")]


def owner_options(names: Iterable[str]) -> dict[str, Any]:
    """Return the payload options (None if unneeded) for these batch ids. "" means no batch."""
    unique = list(dict.fromkeys(names))
    first = next(filter(None, unique), None)
    return {BATCH_OPTION: first, OWNERS_OPTION: unique if len(unique) > 1 else None}
