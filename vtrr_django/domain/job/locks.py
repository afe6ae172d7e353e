"""A job's lock, its request for that lock, and the rule that decides which requests are granted.

A job that waits for a lock is *held*: it is scheduled for much later, and made ready at its turn.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from enum import Enum, IntEnum
from itertools import count
from typing import Any, Final, NamedTuple

from vtrr_django.domain.job import NewJob, Outcome, OutcomeKind
from vtrr_django.domain.payloads.payload import load_options

LOCK_OPTIONS: Final = ("lock", "lock_limit", "ordered")

LOCK_MARK: Final = '"lock_limit":'
"""The payload of every job with a lock has this text. ``cancel.lua`` has a copy."""

HOLD_SECONDS: Final = 24 * 3600.0
"""A held job's delay. It is finite, so that a release without locks eventually runs the job."""

HELD_REASON: Final = "The job is waiting for its lock."
"""The reason of the snooze with which a worker holds a job. ``finish.lua`` has a copy."""

BRIEF_HOLD_SECONDS: Final = 30.0
"""The delay of a job that is stored before its request. After a crash, a worker adds that."""

NEAREST_LENDERS: Final = 20
"""In a lock with a limit above 1, only this many of the next jobs lend their priority.

Such a lock lets users take turns, so one urgent job must not put a user's whole backlog first.
"""


class Lock(NamedTuple):
    """The values of ``LOCK_OPTIONS`` for one job."""

    name: str
    limit: int
    ordered: bool

    def digest(self, partition_key: str) -> str:
        """Return the text that identifies this lock of a tenant in the database."""
        return hashlib.sha256(f"{partition_key}\0{self.name}".encode()).hexdigest()[:32]

    def options(self) -> dict[str, Any]:
        return dict(zip(LOCK_OPTIONS, self, strict=True))


def lock_of(options: object) -> Lock | None:
    """Return the lock in a job's payload options, if it has one."""
    if not isinstance(options, dict) or "lock" not in options:
        return None
    return Lock(options["lock"], options.get("lock_limit", 1), options.get("ordered", False))


def stored_lock(payload: str) -> Lock | None:
    """Return a payload's lock. Most payloads without one are not even parsed."""
    return lock_of(load_options(payload)) if LOCK_MARK in payload else None


def may_free_lock(outcome: Outcome) -> bool | None:
    """Return whether an outcome may affect a lock, or None if its job is unknown."""
    if outcome.kind is OutcomeKind.RELEASE:
        return False
    return outcome.has_lock if outcome.job is None else lock_of(outcome.job.options) is not None


def held_briefly(job: NewJob) -> NewJob:
    """Delay a requeued job if it has a lock, until its request has been saved."""
    return job._replace(delay=BRIEF_HOLD_SECONDS) if stored_lock(job.payload) else job


class Stage(IntEnum):
    """The stages of a request, from last to first. The database stores these numbers."""

    HOLDING = 0
    """The job has the lock. It is ready, running, or waiting for its own retry."""
    GRANTED = 1
    """The job has the lock, but may still have to be made ready."""
    WAITING = 2
    DELAYED = 3
    """The job has its own delay, and only starts to wait for the lock after that."""


class Place(Enum):
    """Where a job that gets its lock joins its tenant's ready jobs of the same priority."""

    OWN = "own"
    """Where it would be without a lock, because that was free."""
    NEXT = "next"
    """At the time of the first job that is later than both the head and this job's enqueue.

    An ordered lock thus neither waits for a whole backlog nor starves it. Its jobs and those of
    other ordered locks share that time, so that one more job gets ahead of them in each round.
    """
    LAST = "last"
    """At the end, so that the jobs of several locks take turns."""


class Request(NamedTuple):
    """A row of ``LockRequest``, with its times in microseconds."""

    digest: str
    stage: int
    due_at: int
    seq: int
    queue: str
    id: str
    partition_key: str
    lock_limit: int
    ordered: bool
    permit: str | None
    token: str
    changed_at: int
    store: str | None = None
    priority: int | None = None

    @property
    def is_holder(self) -> bool:
        return self.stage <= Stage.GRANTED

    @property
    def place_after_waiting(self) -> Place:
        return Place.NEXT if self.ordered else Place.LAST


def permit_name(digest: str, number: int) -> str:
    """Return the stored text of one of a lock's permits."""
    return f"{digest}/{number}"


def next_holders(requests: Sequence[Request]) -> dict[Request, int]:
    """Given a lock's first requests in order, return those to grant with their permits' numbers.

    If limits differ, each job's own limit applies for as long as it holds the lock.
    """
    limits = [one.lock_limit for one in requests if one.is_holder]
    taken = {int(one.permit.rpartition("/")[2]) for one in requests if one.permit}
    free = (number for number in count() if number not in taken)
    granted = {}
    for request in requests:
        if request.stage == Stage.WAITING:
            limits.append(request.lock_limit)
            if len(limits) > min(limits):
                break
            granted[request] = next(free)
    return granted
