"""The thread that renews leases under Celery, and saves outcomes after an outage.

It only uses the queue's store, so a blocked broker or history database cannot make leases expire.
"""

from __future__ import annotations

import threading
import time

from vtrr_django.contrib.celery.pool import is_shutting_down
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.renewal import RenewalSchedule
from vtrr_django.execution.shutdown_marks import CHECK_SECONDS, BeforeMark, ShutdownMarks
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread


class LeaseRenewer(BackgroundThread):
    """Manages a process's leases on one store. It holds ``lock`` while it renews them."""

    def __init__(self, tracker: LeaseTracker) -> None:
        super().__init__(f"vtrr-renewer-{tracker.name}", tracker.hooks, tracker.worker_id)
        self._queues: list[tuple[LeaseTracker, RenewalSchedule, ShutdownMarks]] = []
        self._flush_at: dict[LeaseTracker, float] = {}
        self.lock = threading.Lock()

    def add_queue(self, tracker: LeaseTracker, before_mark: BeforeMark | None = None) -> None:
        """Manage a queue's leases from the next tick on."""
        self._flush_at[tracker] = 0.0
        marks = ShutdownMarks(tracker, before_mark)
        self._queues.append((tracker, RenewalSchedule(tracker), marks))

    def tick(self) -> float:
        return min(self._tick(*queue) for queue in self._queues)

    def _tick(
        self, tracker: LeaseTracker, schedule: RenewalSchedule, marks: ShutdownMarks
    ) -> float:
        # Only the main process gets the signal, so this polls the memory that it shares.
        due = marks.update() if is_shutting_down() else time.monotonic() + CHECK_SECONDS
        with self.lock:
            due = min(due, schedule.renew_if_due())
        if tracker.has_pending and self._flush_at[tracker] <= time.monotonic():
            self._flush_at[tracker] = time.monotonic() + RETRY_SECONDS
            tracker.flush()
        return min(due, self._flush_at[tracker]) if tracker.has_pending else due
