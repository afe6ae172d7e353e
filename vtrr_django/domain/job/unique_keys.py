"""The keys of unique jobs. They are ``msg_id`` values that never match a finished job.

An ``until_started`` job exchanges its WAITING key for a RUNNING key before it starts. That lets one
more job be enqueued, which cannot start while the first is running. An ``until_finished`` job keeps
its LIVE key.

A *request* is one enqueue call. A *draft* is a job with a temporary key, until it gets the real key
or is merged into the job that has it. A *closed* job was stopped or has expired, and takes no
requests.
"""

from __future__ import annotations

from typing import Final
from uuid import uuid4

PREFIX: Final = "vtrr-unique/"
WAITING: Final = PREFIX + "waiting/"
RUNNING: Final = PREFIX + "running/"
LIVE: Final = PREFIX + "live/"

# This sorts before the others, because InnoDB's check for a duplicate also locks the next key.
DRAFT: Final = PREFIX + "draft/"

PREFIXES: Final = {"until_started": WAITING, "until_finished": LIVE}


class ClientKey(str):
    """A ``msg_id`` from an HTTP request. It may be a unique job's, as the client computes those."""

    __slots__ = ()


def is_unique(msg_id: str | None) -> bool:
    """Return whether a ``msg_id`` is the key of a unique job."""
    return msg_id is not None and msg_id.startswith(PREFIX)


def is_draft(msg_id: str | None) -> bool:
    """Return whether a ``msg_id`` is a unique job's temporary key, used until it can be merged."""
    return msg_id is not None and msg_id.startswith(DRAFT)


def request_key(msg_id: str) -> str:
    """Given any ``msg_id`` of a unique job, return the one that enqueuing it again would use."""
    if is_draft(msg_id):
        return PREFIX + msg_id.removeprefix(DRAFT).rpartition("/")[0]
    return WAITING + msg_id.removeprefix(RUNNING) if msg_id.startswith(RUNNING) else msg_id


def draft_key(msg_id: str, name: str | None = None) -> str:
    """Return a temporary ``msg_id`` for the same unique job, ending in ``name`` or random text."""
    return (
        f"{DRAFT}{request_key(msg_id).removeprefix(PREFIX)}/{uuid4().hex if name is None else name}"
    )


def next_key(msg_id: str) -> str:
    """Return the ``msg_id`` a unique job uses while a stopped or expired job has its usual one."""
    return draft_key(msg_id, "next")


def second_key(digest: str) -> str:
    """Return the ``msg_id`` of a job that may be running although another has the RUNNING key.

    That only happens after Redis has lost data.
    """
    return draft_key(WAITING + digest, "running")


def digest_of(msg_id: str) -> str:
    """Return the hash in a unique job's ``msg_id``, which all identical jobs share."""
    return request_key(msg_id).removeprefix(PREFIX).partition("/")[2].partition("/")[0]
