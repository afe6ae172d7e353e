"""The work for locks that an engine can do within its own calls, to save round trips."""

from __future__ import annotations

from collections.abc import Collection, Sequence


class LockShortcuts:
    """The default for engines without shortcuts, which leaves all the work to the queue."""

    stores_requests = False
    """Whether ``Engine.enqueue()`` holds the jobs that have a lock, and saves their requests."""

    @property
    def passes_locks(self) -> bool:
        """Whether an exchange would now try to pass on its outcomes' locks before it leases."""
        return False

    def grant(
        self, digests: Sequence[str], new: Collection[str] | None
    ) -> tuple[int, Sequence[str]]:
        """Grant locks in one call. Return how many jobs became ready, and the locks left over."""
        return 0, digests

    def take_acquired(self, token: str) -> str | None:
        """Return the digest of the lock that a job has just acquired with its lease, if any."""
        return None

    def take_settled(self, token: str) -> list[str] | None:
        """Return the locks left to grant, or None if the engine left this outcome to the queue."""
        return None
