"""Notice the forced stops of this process's jobs, and pass them on to the runner.

Only jobs that go on running after a stop request cost a query.
"""

from __future__ import annotations

import math
import threading
import time
from typing import Final

from vtrr_django.exceptions import JobStopped
from vtrr_django.execution import interrupt_thread
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.interruptions import Interruption
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.logs import label, logger

RECHECK_SECONDS: Final = 2.0
"""How often to check such a job. Until the second check, it can still stop by itself."""


class ForcedStops:
    """Checks one queue's running jobs that were asked to stop."""

    def __init__(self, tracker: LeaseTracker) -> None:
        self._tracker = tracker
        self._asked: set[Lease] = set()
        self._answered: set[Lease] = set()

    def poll(self) -> float:
        """Read the stop requests. Return the monotonic time by which to call this again."""
        self._tracker.monitor.poll()
        before, self._asked = self._asked, set(filter(self._ignores_stop, self._tracker.held()))
        self._answered &= self._asked
        for lease in (before & self._asked) - self._answered:
            self._force_if_requested(lease)
        return time.monotonic() + RECHECK_SECONDS if self._asked else math.inf

    def _ignores_stop(self, lease: Lease) -> bool:
        is_running = lease.started_at is not None and lease.outcome is None
        return is_running and self._tracker.monitor.should_stop(lease.job)

    def _force_if_requested(self, lease: Lease) -> None:
        tracker, end = self._tracker, self._tracker.setup.end_process
        is_requested = tracker.source.answer_forced_stop(
            lease.job.id, accepted=end is not None, worker_id=tracker.worker_id
        )
        if not is_requested or lease.outcome is not None or lease not in tracker.held():
            return  # The job may have ended during that call.
        self._answered.add(lease)
        if end is None:
            logger.error(
                "Job %s cannot be forced to stop, because worker %s cannot replace its own "
                "process. Restart it.",
                label(lease.job),
                tracker.worker_id,
                extra=lease.log_extra,
            )
        else:
            tracker.ending.add(lease)
            lease.forced = lease.overdue = True
            if thread := lease.thread:  # The thread will now notice "forced", and run no other job.
                _raise_stop(lease, thread)
                if end_queries := getattr(tracker.hooks, "end_queries", None):
                    end_queries(thread)
            end(lease)


def _raise_stop(lease: Lease, thread: int) -> None:
    """Raise ``JobStopped`` in the job's code, which would otherwise run until its process ends."""
    stop = interrupt_thread.Delivery(Interruption(thread, JobStopped), NoHooks())

    def deliver() -> None:
        while lease.thread:
            stop.attempt()
            time.sleep(interrupt_thread.RECHECK_SECONDS)

    threading.Thread(target=deliver, name="vtrr-forced-stop", daemon=True).start()
