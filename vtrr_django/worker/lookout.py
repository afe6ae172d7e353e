"""Find the queues that a resumable job should yield to. While every slot is busy, no lease does."""

from __future__ import annotations

import time
from collections.abc import Sequence

from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.steps_saving import MAX_INTERVAL
from vtrr_django.execution.threads import BackgroundThread
from vtrr_django.worker.fetcher import Fetcher
from vtrr_django.worker.poll_state import PollState


class Lookout(BackgroundThread):
    """Polls a worker's other queues once a resumable job is near the end of its ``TIME_SLICE``.

    It has its own thread, so that another queue's slow store cannot hold up the job.
    """

    def __init__(self, trackers: Sequence[LeaseTracker], fetcher: Fetcher) -> None:
        super().__init__("vtrr-lookout", trackers[0].hooks, trackers[0].worker_id)
        self._fetcher = fetcher
        self._slices = {one: slices for one in trackers if (slices := one.monitor.slices)}
        self._waiting: set[PollState] = set()
        for tracker in self._slices:
            tracker.other_queues = self

    def tick(self) -> float:
        yielding = [tracker for tracker in self._slices if _may_soon_yield(tracker)]
        rivals = {queue for tracker in yielding for queue in self._fetcher.rivals(tracker)}
        self._waiting &= rivals
        for queue in rivals:
            if queue.tracker in self._slices and self._fetcher.check(queue, self._has_job):
                self._waiting.add(queue)
            else:
                self._waiting.discard(queue)
        intervals = (self._slices[tracker].interval for tracker in yielding)
        return time.monotonic() + min(intervals, default=MAX_INTERVAL)

    def _has_job(self, tracker: LeaseTracker) -> bool:
        with tracker.store_connections():
            return self._slices[tracker].store.next_tenant() is not None

    def _waiting_for(self, tracker: LeaseTracker) -> list[PollState]:
        return [queue for queue in self._fetcher.rivals(tracker) if queue in self._waiting]

    def want_slot(self, tracker: LeaseTracker) -> bool:
        """Return whether another queue was last seen with a job that should have this slot."""
        return bool(self._waiting and self._waiting_for(tracker))

    def claim_slot(self, tracker: LeaseTracker) -> bool:
        """Return whether such a job is still waiting, and no other job is yielding for it."""
        for queue in self._waiting_for(tracker):
            store = self._slices[queue.tracker].store
            if (tenant := store.next_tenant()) is not None and store.claim(tenant):
                return True
        return False


def _may_soon_yield(tracker: LeaseTracker) -> bool:
    if (time_slice := tracker.config.time_slice) is None:
        return False
    latest_start = time.monotonic() + MAX_INTERVAL - time_slice
    return any(
        lease.steps is not None and (lease.started_at or 0.0) <= latest_start
        for lease in tracker.held()
    )
