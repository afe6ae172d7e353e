"""Grant locks with PostgreSQL's procedures, and remember what they did during an exchange."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping, Sequence
from typing import Final

from vtrr_django.db.procedures import Declined
from vtrr_django.domain.job.lock_shortcuts import LockShortcuts
from vtrr_django.engines.sql.partitions import Partitions

ACQUIRED_SECONDS: Final = 1.0
"""The length of the shortest lease. A job that starts later must check its lock again."""

_MAX_REMEMBERED: Final = 10_000
"""Released jobs leave their entries behind. Forgetting any entry only costs a few queries."""


class LockCalls(LockShortcuts):
    """One queue's calls of ``procedures/locks.sql``. Threads need no lock to share it."""

    stores_requests = True

    def __init__(self, partitions: Partitions) -> None:
        self._partitions = partitions
        self._acquired: dict[str, tuple[str, float]] = {}
        self._settled: dict[str, list[str]] = {}

    @property
    def passes_locks(self) -> bool:
        return self._partitions.uses_procedures

    def grant(
        self, digests: Sequence[str], new: Collection[str] | None
    ) -> tuple[int, Sequence[str]]:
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
