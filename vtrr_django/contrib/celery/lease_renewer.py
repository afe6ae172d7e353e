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
    """Manages one queue's leases in a pool process. It holds ``lock`` while it renews them."""

    def __init__(self, tracker: LeaseTracker, before_mark: BeforeMark | None = None) -> None:
        super().__init__(f"vtrr-renewer-{tracker.name}", tracker.hooks, tracker.worker_id)
        self._tracker = tracker
        self._schedule = RenewalSchedule(tracker)
        self._marks = ShutdownMarks(tracker, before_mark)
        self._flush_at = 0.0
        self.lock = threading.Lock()

    def tick(self) -> float:
        # Only the main process gets the signal, so this polls the memory that it shares.
        due = self._marks.update() if is_shutting_down() else time.monotonic() + CHECK_SECONDS
        with self.lock:
            due = min(due, self._schedule.renew_if_due())
        if self._tracker.has_pending and self._flush_at <= time.monotonic():
            self._flush_at = time.monotonic() + RETRY_SECONDS
            self._tracker.flush()
        return min(due, self._flush_at) if self._tracker.has_pending else due
