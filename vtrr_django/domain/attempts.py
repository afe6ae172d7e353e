"""The log of a job's earlier attempts, which both engines store as text.

Each entry has the lease's start in microseconds, the worker's id, and the error as JSON. The error
is empty if the lease expired. ``finish.lua`` writes the same format.

This module can't move: a worker's processes may run different releases, and pickle ``Attempt``.
"""

from __future__ import annotations

import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Final

MAX_LOG_LENGTH: Final = 200_000
"""A log of this length gets no more entries, because a job can be retried forever."""

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


@dataclass(frozen=True, kw_only=True, slots=True)
class Attempt:
    """A run of a job that was retried, or whose lease expired (``error_class`` is then empty)."""

    worker_id: str
    started_at: datetime
    error_class: str = ""
    traceback: str = ""


def encode_error(error_class: str, traceback: str) -> str:
    """Return an error as the JSON text that a job's log of earlier attempts stores."""
    return json.dumps([error_class, traceback])


def append_attempt(log: str | None, started_at: int, worker_id: str | None, error: str) -> str:
    """Add an attempt to a job's log unless it is full. ``started_at`` is in Unix microseconds."""
    log = log or ""
    if len(log) >= MAX_LOG_LENGTH:
        return log
    return f"{log}{started_at}\t{worker_id or ''}\t{error}\n"


def read_attempts(log: str | None) -> tuple[Attempt, ...]:
    """Decode a job's attempt log. A corrupt one counts as empty, so that the job can still run."""
    if not log:
        return ()
    try:
        return tuple(_read_entry(*entry.split("\t")) for entry in log.split("\n")[:-1])
    except (ValueError, TypeError, OverflowError):
        return ()


def _read_entry(started_at: str, worker_id: str, error: str) -> Attempt:
    error_class, traceback = json.loads(error) if error else ("", "")
    return Attempt(
        worker_id=worker_id,
        started_at=_EPOCH + timedelta(microseconds=int(started_at)),
        error_class=error_class,
        traceback=traceback,
    )
