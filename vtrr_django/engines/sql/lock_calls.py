"""Grant locks during an enqueue or with a procedure, and remember what the engine has done."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from django.db import IntegrityError

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.procedures import Declined
from vtrr_django.db.store import Conflict
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.lock_shortcuts import LockShortcuts
from vtrr_django.domain.job.locks import Stage
from vtrr_django.domain.job.stores import DATABASE_STORE
from vtrr_django.domain.leasing.request import PREFETCH_BYTES
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.engines.sql.partitions import Partitions

ACQUIRED_SECONDS: Final = 1.0
"""The length of the shortest lease. A job that starts later must check its lock again."""

_MAX_REMEMBERED: Final = 10_000
"""Released jobs leave their entries behind. Forgetting any entry only costs a few queries."""


def sole_request(jobs: Sequence[NewJob], locks: Mapping[str, NewRequest]) -> NewRequest | None:
    """Return the request of a call's only job, if the enqueue itself may grant that lock.

    The job must be small enough to be marked. One with a key or a record may have other requests.
    """
    if len(jobs) != 1 or (request := locks.get((job := jobs[0]).id)) is None:
        return None
    if job.msg_id is not None or job.given_id or job.receipt or len(job.payload) > PREFETCH_BYTES:
        return None
    return request if request.stage == Stage.WAITING else None


class LockCalls(LockShortcuts):
    """One queue's shortcuts, most of them in ``procedures/locks.sql``. Threads can share it."""

    stores_requests = True

    def __init__(self, partitions: Partitions) -> None:
        self._partitions = partitions
        self._acquired: dict[str, tuple[str, float]] = {}
        self._settled: dict[str, list[str]] = {}
        self._granted: dict[str, tuple[int, Sequence[str]]] = {}

    @property
    def passes_locks(self) -> bool:
        return self._partitions.uses_procedures

    def grant(
        self, digests: Sequence[str], new: Collection[str] | None
    ) -> tuple[int, Sequence[str]]:
        if new and len(new) == 1 and (granted := self._granted.pop(next(iter(new)), None)):
            return granted
        partitions, began = self._partitions, time.monotonic()
        if not partitions.procedures.usable:
            return 0, digests
        request = {
            "digests": digests,
            "new": None if new is None else dict.fromkeys(new),
            "notify": partitions.notifier.is_due,
            "has_reserve": bool(partitions.config.reserve),
        }
        try:
            reply = partitions.procedures.call("grant_locks", request, gives_up=True)
        except Declined:
            return 0, digests
        if reply["notified"]:
            partitions.notifier.record_sent(began)
        partitions.refresh(reply["outdated"] or ())
        return reply["count"], reply["unsettled"]

    def take_if_free(self, cursor: Cursor, request: NewRequest) -> bool:
        """Insert a new job's request as a holder, if its lock has no other. Return whether it did.

        Others wait for its permit until the commit, so only SQLite does this in the caller's
        transaction. PostgreSQL's procedure grants the lock instead.
        """
        dialect = cursor.dialect
        if dialect.has_procedures or (cursor.in_callers_transaction and not dialect.serial):
            return False
        self._granted.pop(request.id, None)  # The transaction may be a second attempt.
        if lock_requests.is_requested(cursor, request.digest):
            return False
        try:
            lock_requests.insert(
                cursor, self._partitions.name, DATABASE_STORE, [request.as_first_holder()]
            )
        except IntegrityError as error:
            raise Conflict("Another job has just taken the same lock.") from error
        self.record_granted(request.id, 1, ())
        return True

    def record_granted(self, job_id: str, count: int, unsettled: Sequence[str]) -> None:
        """Keep what a job's enqueue has granted, as the result of the next :meth:`grant` for it."""
        if len(self._granted) > _MAX_REMEMBERED:
            self._granted = {}
        self._granted[job_id] = count, unsettled

    def record(
        self, acquired: Mapping[str, str], settled: Mapping[str, list[str]], began: float
    ) -> None:
        """Keep the results of an exchange that ``began`` at a monotonic time, by lease token."""
        if len(self._acquired) + len(self._settled) > _MAX_REMEMBERED:
            self._acquired, self._settled = {}, {}
        self._acquired.update({token: (digest, began) for token, digest in acquired.items()})
        self._settled.update(settled)

    def take_acquired(self, token: str) -> str | None:
        digest, began = self._acquired.pop(token, (None, 0.0))
        return digest if time.monotonic() < began + ACQUIRED_SECONDS else None

    def take_settled(self, token: str) -> list[str] | None:
        return self._settled.pop(token, None)
