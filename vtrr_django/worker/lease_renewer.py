"""The thread that renews leases under ``vtrr_worker``, and breaks up slow batches."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence

from vtrr_django.execution.leases import LeaseTracker, count_released
from vtrr_django.execution.logs import logger
from vtrr_django.execution.renewal import RenewalSchedule
from vtrr_django.execution.shutdown_marks import ShutdownMarks
from vtrr_django.execution.threads import BackgroundThread
from vtrr_django.worker.executor import Executor
from vtrr_django.worker.fetcher import Fetcher


class LeaseRenewer(BackgroundThread):
    """Manages the leases on one store while the executors are busy running jobs."""

    def __init__(
        self, trackers: Sequence[LeaseTracker], fetcher: Fetcher, executors: Sequence[Executor]
    ) -> None:
        first = trackers[0]
        super().__init__(f"vtrr-renewer-{first.name}", first.hooks, first.worker_id)
        self._schedules = {tracker: RenewalSchedule(tracker) for tracker in trackers}
        self._fetcher = fetcher
        self._executors = executors
        self._watching = False
        self._marks: list[ShutdownMarks] = []

    def record_shutdown(self) -> None:
        """Mark the leases from the next tick on, because the worker may be killed soon."""
        self._marks = [ShutdownMarks(tracker) for tracker in self._schedules]

    def watch_batch(self, tracker: LeaseTracker) -> None:
        """Make sure that the thread wakes for the deadline of a new batch from its store."""
        if not self._watching and tracker in self._schedules:
            self.wake()

    def tick(self) -> float:
        next_marks = [marks.update() for marks in self._marks]
        for executor in self._executors_with_batches():
            if executor.deadline <= time.monotonic() or self._fetcher.stopping:
                with self._fetcher.background_call():
                    self._break_up_batch(executor)
        next_renewal = min(schedule.renew_if_due() for schedule in self._schedules.values())
        # An executor sets its deadline before it reads _watching, so no batch is missed.
        self._watching = False
        deadlines = (executor.deadline for executor in self._executors_with_batches())
        next_deadline = min(deadlines, default=math.inf)
        self._watching = next_deadline < math.inf
        return min(next_renewal, next_deadline, *next_marks)

    def finalize(self) -> None:
        for marks in self._marks:  # The last job may have just exceeded its hard time limit.
            marks.update()

    def _executors_with_batches(self) -> Iterator[Executor]:
        for executor in self._executors:
            if executor.tracker in self._schedules and (executor.waiting or executor.finished):
                yield executor

    def _break_up_batch(self, executor: Executor) -> None:
        leases = executor.take_batch()
        if not leases:
            return
        tracker = leases[0].tracker
        try:
            tracker.finish_and_lease(leases, 0, stale=True)
        except BaseException:  # noqa: BLE001 - they stay pending, and the fetcher logs the outage
            logger.debug("Could not save job results.", exc_info=True, extra=tracker.log_extra)
        else:
            self._fetcher.wake(tracker, released=count_released(leases))
