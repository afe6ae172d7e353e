"""The value that ``Queue.find_batch()`` returns, and how a job names its batch."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime
from typing import Final

BATCH_OPTION: Final = "vtrr_batch"
"""The payload option that has the id of a member's or a callback's batch."""

BATCH_MARK: Final = f'"{BATCH_OPTION}":"'
"""Stores find the option by this text, so that they don't parse every payload."""

BATCH_ID_LENGTH: Final = 36

COUNTS: Final = ("total", "completed", "failed", "cancelled", "pending")


@dataclass(frozen=True, kw_only=True, slots=True)
class BatchStatus:
    """A snapshot of a batch.

    Attributes:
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


def batch_of(payload: str) -> str:
    """Return the id of the batch from a payload that contains ``BATCH_MARK``."""
    return payload.rpartition(BATCH_MARK)[2][:BATCH_ID_LENGTH]
