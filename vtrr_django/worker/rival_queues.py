"""Decide whether a resumable job gives its slot to another of the worker's queues."""

from __future__ import annotations

import time

from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.worker.fetcher import Fetcher

HANDOVER_SECONDS = 1.0
"""How long a job that is yielding can keep the next one from doing so."""


class RivalQueues:
    """The queues that compete with one for the worker's slots. ``BusyPoller`` polls them."""

    def __init__(self, fetcher: Fetcher) -> None:
        self._fetcher = fetcher
        self._yielding_token = ""
        self._yielding_until = 0.0

    def want_slot(self, lease: Lease) -> bool:
        """Return whether another queue was last seen with a job that should have one of ours."""
        is_wanted = any(queue.wants_slot for queue in self._fetcher.queues)
        return is_wanted and bool(self._waiting(lease))

    def claim_slot(self, lease: Lease) -> bool:
        """Return whether such a job is still waiting, and no other job is yielding for it."""
        if self._is_handing_over(lease.tracker):  # That slot still counts for our queue.
            return False
        for slices in filter(None, (tracker.monitor.slices for tracker in self._waiting(lease))):
            if (tenant := slices.store.next_tenant()) and slices.store.claim(tenant):
                self._yielding_token = lease.job.token
                self._yielding_until = time.monotonic() + HANDOVER_SECONDS
                return True
        return False

    def _waiting(self, lease: Lease) -> list[LeaseTracker]:
        return [one.tracker for one in self._fetcher.rivals(lease.tracker) if one.wants_slot]

    def _is_handing_over(self, tracker: LeaseTracker) -> bool:
        return time.monotonic() < self._yielding_until and any(
            lease.job.token == self._yielding_token for lease in tracker.held()
        )
