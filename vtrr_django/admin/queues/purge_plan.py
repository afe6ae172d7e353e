"""The jobs that a purge's confirmation has covered. Its form carries them as a signed token."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from datetime import datetime
from typing import Final
from zlib import crc32

from django.core import signing

from vtrr_django.admin.bulk import confirmation
from vtrr_django.queues.purging import FoundJob

SALT: Final = "vtrr_django.admin.queues.purge_plan"


@dataclass
class PurgePlan:
    """What a purge may delete.

    Attributes:
        count: The number of jobs that the page has shown.
        until: Jobs that were enqueued after this time are kept.
        checksums: Those of the counted jobs' ids, unless there were too many. They also protect
            jobs that were running at the time, or whose transaction had not been committed.
        done: The number of jobs that earlier requests have deleted.
    """

    count: int
    until: datetime
    checksums: Collection[int] | None = None
    done: int = 0

    @classmethod
    def of(cls, jobs: Collection[FoundJob], now: datetime) -> PurgePlan:
        """Return a plan for exactly these jobs."""
        until = max([now, *(job.enqueued_at for job in jobs)])
        return cls(len(jobs), until, {_checksum(job.id) for job in jobs})

    def covers(self, job_id: str, enqueued_at: datetime) -> bool:
        """Return whether the user has confirmed a job's deletion."""
        is_counted = self.checksums is None or _checksum(job_id) in self.checksums
        return is_counted and enqueued_at <= self.until

    def to_token(self, scope: str) -> str:
        """Return a token that is only valid for the same queue, tenant and task."""
        checksums = None if self.checksums is None else sorted(self.checksums)
        fields = [self.count, self.until.isoformat(), checksums, self.done]
        return signing.dumps(fields, salt=f"{SALT}:{scope}", compress=True)

    @classmethod
    def from_token(cls, scope: str, token: str) -> PurgePlan:
        """Reverse ``to_token()``, or raise BadSignature."""
        fields = signing.loads(token, salt=f"{SALT}:{scope}", max_age=confirmation.MAX_AGE)
        count, until, checksums, done = fields
        checksums = None if checksums is None else set(checksums)
        return cls(count, datetime.fromisoformat(until), checksums, done)


def _checksum(job_id: str) -> int:
    return crc32(job_id.encode())
