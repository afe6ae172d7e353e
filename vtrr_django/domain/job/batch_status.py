"""The value that ``Queue.find_batch()`` returns, and how a job names its batch."""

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


@dataclass(frozen=True, kw_only=True, slots=True)
class BatchStatus:
    """A snapshot of a batch.

    Attributes:
        name: The text that was passed to ``batch()``, if any. Escape it like any user input.
        callback: The name of the callback's task, if there is one. Its job has the batch's id.
        failed: Members that failed permanently or were stopped.
        cancelled: Members that were removed while they were waiting.
        pending: Members that are waiting or running.
        finished_at: When the callback was enqueued, which is just after the last member ended.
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

    def summary(self) -> dict[str, Any]:
        """Return the argument of the batch's callback."""
        return {name: getattr(self, name) for name in ("id", *COUNTS)}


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
