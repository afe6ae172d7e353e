"""Encode request bodies in chunks, and decode response bodies."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from datetime import UTC, datetime
from typing import Any, Final, TypeVar

from vtrr_django.domain.chunks import chunked_by_size
from vtrr_django.domain.http.protocol import job_from_json, time_from_text, time_to_text
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import LOCK_OPTIONS, stored_lock
from vtrr_django.domain.leasing.request import LeaseReply, Wait
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.tasks.job_options import ENQUEUE_KEYWORDS

T = TypeVar("T")

CHUNK_BYTES: Final = 900_000
"""Keeps requests below nginx's default limit of 1 MiB. A larger item is sent alone."""

MAX_RETRY_AFTER: Final = 60.0

_REQUIRED_COUNTS: Final = ("ready", "claimed", "scheduled", "failed", "completed")


def chunks(items: Iterable[bytes], max_items: int) -> Iterator[list[bytes]]:
    """Split encoded items into groups that each fit in one request."""
    return chunked_by_size(items, len, max_size=CHUNK_BYTES, max_items=max_items)


def dump(body: object) -> bytes:
    """Return compact JSON in UTF-8."""
    return json.dumps(body, ensure_ascii=False, allow_nan=False, separators=(",", ":")).encode()


def dump_list(name: str, items: Iterable[bytes], **extra: Any) -> bytes:
    """Return the JSON object ``{name: [*items], **extra}``. The items are already encoded."""
    rest = b"," + dump(extra)[1:] if extra else b"}"
    return b'{"' + name.encode() + b'":[' + b",".join(items) + b"]" + rest


def dump_job(job: NewJob) -> bytes:
    """Return a job as JSON, omitting empty options."""
    values = {**job._asdict(), "task": job.task_name, "scheduled_at": time_to_text(job.due_at)}
    names = ("task", "partition_key", *ENQUEUE_KEYWORDS)
    data = {name: values[name] for name in names if values[name]}
    payload = job.payload
    if lock := stored_lock(payload):
        payload, data = change_options(payload, dict.fromkeys(LOCK_OPTIONS)), data | lock.options()
    # The payload is already a JSON object with args, kwargs and options, so extend it.
    return payload[:-1].encode() + b"," + dump(data)[1:]


class ResponseBody:
    """A successful response. Its getters raise ConfigurationError if the format is unexpected."""

    def __init__(self, data: Mapping[str, Any], server: str, duration: float = 0.0) -> None:
        self._data = data
        self._server = server
        self._duration = duration

    def get_list(self, name: str, item_type: type[T], length: int | None = None) -> list[T]:
        items = self._data.get(name)
        if not isinstance(items, list) or not all(isinstance(item, item_type) for item in items):
            raise self._error(f"The {name!r} list is missing or invalid.")
        if length is not None and len(items) != length:
            raise self._error(f"The {name!r} list has length {len(items)}, not {length}.")
        return items

    def leased(self) -> LeaseReply:
        """Return the leased jobs, with the wait of any rate limit."""
        try:
            jobs = [job_from_json(job) for job in self.get_list("jobs", dict)]
        except (KeyError, TypeError, ValueError) as error:
            raise self._error("The jobs have an unknown format.") from error
        limit = self._data.get("rate_limit")
        if not isinstance(limit, dict) or type(limit.get("seconds")) not in (int, float):
            return LeaseReply(jobs=jobs)
        # This response and the next request are in transit for about one request's duration.
        seconds = max(0.0, min(limit["seconds"], MAX_RETRY_AFTER) - self._duration)
        return LeaseReply([], jobs, Wait(seconds, whole_queue=limit.get("whole_queue") is True))

    def retry_after(self) -> float:
        """Return the seconds to wait before the next long poll, which is usually 0."""
        seconds = self._data.get("retry_after", 0)
        return min(max(0.0, seconds), MAX_RETRY_AFTER) if type(seconds) in (int, float) else 0.0

    def stats(self) -> dict[str, Any]:
        """Return statistics in the format of ``Queue.stats()``."""
        if not all(type(self._data.get(name)) is int for name in _REQUIRED_COUNTS):
            raise self._error(f"It must include these job counts: {', '.join(_REQUIRED_COUNTS)}.")
        try:
            return _parse_times(self._data)
        except (OverflowError, TypeError, ValueError) as error:
            raise self._error("A timestamp is invalid or has no UTC offset.") from error

    def _error(self, problem: str) -> ConfigurationError:
        return ConfigurationError(
            f"{self._server} sent an unexpected response. {problem} Install the same version of "
            "vtrr-django on the client and the server."
        )


def _parse_times(data: Mapping[str, Any]) -> dict[str, Any]:
    parsed = dict(data)
    for name, value in data.items():
        if isinstance(value, list):
            parsed[name] = [_parse_times(job) if isinstance(job, dict) else job for job in value]
        elif name.endswith("_at") and isinstance(value, float):  # From the standalone server.
            parsed[name] = datetime.fromtimestamp(value, UTC)
        elif name.endswith("_at"):
            parsed[name] = time_from_text(value)
    return parsed
