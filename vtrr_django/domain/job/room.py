"""What a job waits for after a full backlog has refused its new jobs."""

from __future__ import annotations

import json
import random
import time
from typing import Final, NamedTuple

from vtrr_django.domain.job import Outcome, OutcomeKind

ROOM_OPTION: Final = "waits_for_room"
"""The payload option with a ``RoomRequest``.

It is removed from the store when the job starts, but that attempt's ``LeasedJob`` keeps it.
"""

MIN_DELAY: Final = 0.5
MAX_DELAY: Final = 30.0

_PREFIX: Final = "Waiting for room in a backlog: "
"""Starts the reason of the snooze, which carries the request. It is part of the HTTP format."""


class RoomRequest(NamedTuple):
    """The backlog in which a job needs room for a number of ``jobs``.

    Attributes:
        since: The Unix time at which the job began to wait.
        last_id: A checksum of the id of the last job that it has enqueued with a key, or 0.
    """

    queue: str
    partition_key: str
    jobs: int
    since: float
    last_id: int

    @property
    def reason(self) -> str:
        return _PREFIX + json.dumps(self, ensure_ascii=False)

    def delay(self) -> float:
        """Return the seconds until the next check. The jitter separates jobs that wait together."""
        delay = min(max((time.time() - self.since) / 4, MIN_DELAY), MAX_DELAY)
        return delay * random.uniform(0.5, 1)  # noqa: S311


def request_in(options: object) -> RoomRequest | None:
    """Return the request in a job's payload options, if it has one."""
    return _checked(options.get(ROOM_OPTION)) if isinstance(options, dict) else None


def request_of(outcome: Outcome) -> RoomRequest | None:
    """Return the request of an outcome with which a job waits for room."""
    if outcome.kind is not OutcomeKind.SNOOZE or not outcome.reason.startswith(_PREFIX):
        return None
    try:
        return _checked(json.loads(outcome.reason.removeprefix(_PREFIX)))
    except (ValueError, RecursionError):  # An HTTP client can send any reason.
        return None


def _checked(values: object) -> RoomRequest | None:
    match values:
        case [str(queue), str(key), int(jobs), float(since), int(last_id)] if 0 < since < 2**40:
            return RoomRequest(queue, key, jobs, since, last_id)
    return None
