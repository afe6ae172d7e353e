"""Poll queues while every job thread is busy or a store is down, and decide who yields to them."""

from __future__ import annotations

import time
from collections.abc import Sequence

from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.threads import BackgroundThread
from vtrr_django.steps.saving import MAX_INTERVAL, StepStore
from vtrr_django.worker.fetcher import Fetcher
from vtrr_django.worker.poll_state import PollState

HANDOVER_SECONDS = 1.0
"""How long a job that is yielding can keep the next one from doing so."""


class BusyPoller(BackgroundThread):
    """Polls one store's queues without leasing, in a worker that has several queues.

    It does so for two reasons. While every slot is busy, a resumable job needs to know whether to
    yield. And during an outage, each poll may hang, which must not hold up other stores' jobs.
    """

    def __init__(self, trackers: Sequence[LeaseTracker], fetcher: Fetcher) -> None:
        first = trackers[0]
        super().__init__(f"vtrr-busy-poller-{first.name}", first.hooks, first.worker_id)
        self._fetcher = fetcher
        self._stores = {
            queue: slices.store
            for queue in fetcher.queues
            if queue.tracker in trackers and (slices := queue.tracker.monitor.slices)
        }
        if len(trackers) < len(fetcher.queues):
            for queue in self._stores:
                queue.fails_with = list(self._stores)

    def tick(self) -> float:
        yielding = [one.tracker for one in self._fetcher.queues if _may_soon_yield(one.tracker)]
        rivals = {queue for tracker in yielding for queue in self._fetcher.rivals(tracker)}
        for queue in sorted(self._stores, key=lambda queue: queue.due_at):
            if not (queue in rivals or queue.is_down):
                queue.wants_slot = False
            elif not self._poll(queue, self._stores[queue]):
                break  # The store's other queues would hang too.
        return time.monotonic() + MAX_INTERVAL

    def _poll(self, queue: PollState, store: StepStore) -> bool:
        """Poll a queue if that is due. Return False if it failed."""
        if (turn := self._fetcher.begin_check(queue)) is None:
            queue.wants_slot = False
            return True
        try:
            with queue.tracker.setup.store_connections():
                found = store.next_tenant() is not None and queue.tracker.takes_jobs
        except Exception as error:  # noqa: BLE001 - the fetcher logs the outage
            queue.wants_slot = False
            self._fetcher.failed(turn, error)
            return False
        self._fetcher.checked(turn, found=found)
        return True


def _may_soon_yield(tracker: LeaseTracker) -> bool:
    if (time_slice := tracker.config.time_slice) is None:
        return False
    latest_start = time.monotonic() + MAX_INTERVAL - time_slice
    return any(
        lease.steps is not None and (lease.started_at or 0.0) <= latest_start
        for lease in tracker.held()
    )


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
