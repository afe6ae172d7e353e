"""The limits and JSON formats that the HTTP API and its client share."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Any, Final

from vtrr_django.domain.job import UNKNOWN_TASK, Cause, LeasedJob, Outcome
from vtrr_django.domain.job.refusals import REFUSALS
from vtrr_django.domain.payloads.payload import load_result

# The limits of one request.
MAX_OUTCOMES: Final = 100
MAX_RENEWALS: Final = 1000
MAX_CLAIMED: Final = 100
MAX_CLAIMED_BYTES: Final = 32 * 1024 * 1024
MIN_LEASE_SECONDS, MAX_LEASE_SECONDS = 1, 86_400

MAX_WAIT: Final = 20.0
"""The longest long poll in seconds. It is below the timeouts of common proxies."""

CONCURRENCY_HEADER: Final = "Vtrr-Concurrency"
"""How many jobs a worker runs at once. It runs the jobs of one claim one after another."""

GENERATED_IDS_HEADER: Final = "Vtrr-Generated-Ids"
"""Specifies that a request's ids only make it safe to repeat, so they need not last for a day."""

QUOTA_STATUS: Final = 422
"""The status for ``QuotaExceeded``. Published clients would retry a 429."""

QUOTA_FIELDS: Final = ("queue", "partition_key", "limit", "count", "requested")

_FAILURES_BEFORE_START: Final = tuple(
    f"vtrr_django.exceptions.{name}" for name in ("JobExpired", "JobStopped", "ValidationError")
)

_JOB_FIELDS: Final = (
    *("id", "queue", "args", "kwargs", "partition_key", "weight", "priority", "token"),
    *("delivery_count", "timeouts", "parent_id", "msg_id"),
)
_JOB_TIMES: Final = ("enqueued_at", "lease_expires_at", "ready_at")


def time_to_text(timestamp: datetime | None) -> str | None:
    """Format a datetime as RFC 3339 in UTC, such as ``2026-11-30T12:00:00.000000Z``."""
    if timestamp is None:
        return None
    return timestamp.astimezone(UTC).isoformat(timespec="microseconds").replace("+00:00", "Z")


def with_unix_times(stats: Mapping[str, Any]) -> dict[str, Any]:
    """Return a copy of a queue's statistics with each datetime as seconds since the epoch."""
    converted = dict(stats)
    for name, value in stats.items():
        if isinstance(value, datetime):
            converted[name] = value.timestamp()
        elif isinstance(value, list):
            converted[name] = [with_unix_times(job) for job in value]
    return converted


def time_from_text(text: str | None) -> datetime | None:
    """Parse a timestamp. Raise ValueError if it is invalid or has no UTC offset."""
    if text is None:
        return None
    timestamp = datetime.fromisoformat(text)
    if timestamp.utcoffset() is None:
        raise ValueError(f"The timestamp {text!r} needs a UTC offset, such as Z.")
    return timestamp.astimezone(UTC)


def job_to_json(job: LeasedJob, token: str) -> dict[str, Any]:
    """Serialize a leased job, replacing the engine's token with the client's."""
    data = {name: getattr(job, name) for name in _JOB_FIELDS}
    times = {name: time_to_text(getattr(job, name)) for name in _JOB_TIMES}
    return {**data, "task": job.task_name, "token": token, **times, "options": job.options}


def job_from_json(body: Mapping[str, Any]) -> LeasedJob:
    """Deserialize a leased job. Invalid data raises KeyError, TypeError or ValueError."""
    fields = {name: body[name] for name in _JOB_FIELDS}
    times: dict[str, Any] = {name: time_from_text(body[name]) for name in _JOB_TIMES}
    return LeasedJob(task_name=body["task"], options=body.get("options"), **fields, **times)


def inferred_fields(item: Mapping[str, Any]) -> dict[str, Any]:
    """Infer ``before_start`` and ``cause``, which an ``Outcome`` sent as JSON (``item``) lacks.

    A run time of 0 alone doesn't show that a job never started, because a client may round it.
    """
    is_early = item.get("runtime") == 0 and item.get("error_class") in _FAILURES_BEFORE_START
    is_unknown = item["kind"] == "snooze" and item.get("reason") in (UNKNOWN_TASK, *REFUSALS)
    return {"before_start": is_early, "cause": Cause.UNKNOWN_TASK if is_unknown else None}


def outcome_to_json(outcome: Outcome) -> dict[str, Any]:
    """Serialize an outcome, omitting default values."""
    data: dict[str, Any] = {
        "kind": outcome.kind.value,
        "id": outcome.job_id,
        "token": outcome.token,
    }
    for name in ("delay", "reason", "error_class", "traceback"):
        value = getattr(outcome, name)
        if value:
            data[name] = value
    if outcome.runtime is not None:  # Without a 0, the server would use the age of the lease.
        data["runtime"] = outcome.runtime
    if outcome.result is not None:
        data["result"] = load_result(outcome.result)
    return data
