"""Lease for the slots of a remote worker, which sends their number in a header."""

from __future__ import annotations

import math
import time
from typing import Final

from django.db import Error

from vtrr_django.api.endpoint import ApiCall
from vtrr_django.api.schema import Schema
from vtrr_django.domain.http.protocol import CONCURRENCY_HEADER
from vtrr_django.domain.leasing.request import REPORT_SECONDS
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.queues.queue import Queue

_MAX_DIGITS: Final = 6
_MAX_WORKERS: Final = 1000

HEADERS: Final[dict[str, Schema]] = {
    CONCURRENCY_HEADER: {
        "type": "integer",
        "minimum": 1,
        "maximum": 10**_MAX_DIGITS - 1,
        "description": (
            "The number of jobs that the worker runs at once. Send it if the claimed jobs will run "
            "one after another, so that they count as one slot."
        ),
    },
}

_reported_at: dict[tuple[str, str], float] = {}
"""When this process last recorded the slots of each queue's workers."""


def read_concurrency(call: ApiCall) -> int | None:
    """Validate and return the header's number, or None if it wasn't sent."""
    if (text := call.request.headers.get(CONCURRENCY_HEADER)) is None:
        return None
    if not (text.isdecimal() and len(text) <= _MAX_DIGITS and int(text)):
        raise ValidationError(CONCURRENCY_HEADER, "Must be a positive integer below 1,000,000.")
    return int(text)


def report_slots(queue: Queue, worker_id: str, slots: int) -> None:
    """Record a remote worker's slots, at most once in ``REPORT_SECONDS``."""
    key, now = (queue.name, worker_id), time.monotonic()
    if now - _reported_at.get(key, -math.inf) < REPORT_SECONDS:
        return
    if len(_reported_at) >= _MAX_WORKERS:
        _reported_at.clear()
    _reported_at[key] = now
    try:
        queue.source.report_slots(worker_id, slots)
    except (StoreUnavailable, Error) as error:  # Redis can lease without the database.
        queue.engine.on_left_undone(error)
