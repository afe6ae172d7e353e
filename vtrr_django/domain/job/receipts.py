"""How a job in Redis is tied to its record in the database.

A record is named by its job's id and a *token*, because a caller's id can be used again. The token
is ``NewJob.receipt``, and Redis keeps it as proof that it has received the job.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from vtrr_django.domain.job import NewJob

GENERATED: Final = "-"
"""The token of every job with a generated id."""

FENCE_SECONDS: Final = 600
"""How long Redis refuses a late push of a job whose record has been deleted."""

_LATER: Final = "?"


class RecordName(NamedTuple):
    """Identifies one record of a queue."""

    id: str
    token: str


class Fate(StrEnum):
    """What Redis knows about a record's job. The values are those of ``check_receipts.lua``."""

    LIVE = "l"
    ENDED = "e"
    MISSING = "m"


def with_receipts(jobs: Iterable[NewJob]) -> list[NewJob]:
    """Give jobs new tokens."""
    return [
        job._replace(receipt=secrets.token_hex(8) if job.given_id else GENERATED) for job in jobs
    ]


def saved_later(job: NewJob) -> NewJob:
    """Mark a job that is pushed before its record exists."""
    return job._replace(receipt=_LATER + job.receipt)


def is_saved(receipt: str) -> bool:
    """Return whether the record of a job with this receipt was saved before its push."""
    return bool(receipt) and not receipt.startswith(_LATER)


def name_of(job: NewJob) -> RecordName:
    """Return the name of a job's record."""
    return RecordName(job.id, job.receipt.removeprefix(_LATER))
