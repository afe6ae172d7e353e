"""Save outcomes and release leases when a worker stops.

Both use a thread per store, so a blocked store delays neither signals nor other stores.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Sequence

from vtrr_django.domain.values import pluralize
from vtrr_django.execution.hooks import call_hook
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.logs import FIRST_PAUSE, LONGEST_PAUSE, logger
from vtrr_django.execution.threads import BackgroundThread, StoreThread

ABORT_SECONDS = 10.0


class Flusher(BackgroundThread):
    """Tries to save one store's pending outcomes, with backoff, and then calls ``on_done``."""

    def __init__(self, trackers: Sequence[LeaseTracker], on_done: Callable[[], object]) -> None:
        first = trackers[0]
        super().__init__(f"vtrr-flush-{first.name}", first.hooks, first.worker_id)
        self._trackers = trackers
        self._on_done = on_done
        self._pause = FIRST_PAUSE
        self.done = False

    def tick(self) -> float:
        for tracker in self._trackers:
            tracker.flush()
        if not any(tracker.has_pending for tracker in self._trackers):
            self.done = True
            self.stop()
            self._on_done()
        due = time.monotonic() + self._pause
        self._pause = min(LONGEST_PAUSE, self._pause * 2)
        return due


def release_leases(stores: Sequence[Sequence[LeaseTracker]]) -> None:
    """Release every lease that is still held. Wait for at most ``ABORT_SECONDS``."""
    threads = [
        StoreThread(target=_release, args=[trackers], name="vtrr-abort", daemon=True)
        for trackers in stores
    ]
    for thread in threads:
        thread.start()
    join_all(threads, ABORT_SECONDS)


def _release(trackers: Sequence[LeaseTracker]) -> None:
    for tracker in trackers:
        try:
            released = tracker.release_all()
        except BaseException:  # noqa: BLE001 - the other queues must still be released
            logger.exception(
                "Could not release the unfinished jobs. They will be reclaimed when their "
                "leases expire.",
                extra=tracker.log_extra,
            )
            continue
        if released:
            logger.warning(
                "Released %s on queue %s to run again.",
                pluralize(released, "unfinished job"),
                tracker.name,
                extra=tracker.log_extra,
            )
    call_hook(trackers[0].hooks.thread_exit, trackers[0].worker_id)


def join_all(threads: Sequence[threading.Thread], timeout: float) -> None:
    """Wait for the threads that were started, for at most ``timeout`` seconds in total."""
    deadline = time.monotonic() + timeout
    for thread in threads:
        if thread.ident is not None:
            thread.join(max(0.0, deadline - time.monotonic()))
