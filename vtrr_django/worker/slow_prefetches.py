"""Keep a slow job from delaying the other jobs that its executor has prefetched."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator, Sequence

from vtrr_django.execution.leases import LeaseTracker, count_released
from vtrr_django.execution.logs import logger
from vtrr_django.execution.store_threads import StoreThreads
from vtrr_django.worker.executor import Executor
from vtrr_django.worker.fetcher import Fetcher


class SlowPrefetches:
    """Keeps a slow job from delaying those leased with it, by saving or releasing them."""

    def __init__(
        self, threads: StoreThreads, fetcher: Fetcher, executors: Sequence[Executor]
    ) -> None:
        self._trackers, self._renewer = set(threads.trackers), threads.renewer
        self._fetcher = fetcher
        self._executors = executors
        self._watching = False
        threads.renewer.also = self._tick

    def watch_prefetch(self, tracker: LeaseTracker) -> None:
        """Wake the lease renewer, if necessary, to time the jobs that a thread has just leased."""
        if not self._watching and tracker in self._trackers:
            self._renewer.wake()

    def _tick(self) -> float:
        for executor in self._executors_with_prefetches():
            if executor.deadline <= time.monotonic() or self._fetcher.stopping:
                with executor.breaking_up, self._fetcher.background_call():
                    self._break_up_prefetch(executor)
        # An executor sets its deadline before it reads _watching, so no prefetch is missed.
        self._watching = False
        deadlines = (executor.deadline for executor in self._executors_with_prefetches())
        next_deadline = min(deadlines, default=math.inf)
        self._watching = next_deadline < math.inf
        return next_deadline

    def _executors_with_prefetches(self) -> Iterator[Executor]:
        for executor in self._executors:
            if executor.tracker in self._trackers and (executor.waiting or executor.finished):
                yield executor

    def _break_up_prefetch(self, executor: Executor) -> None:
        leases = executor.take_prefetch()
        if not leases:
            return
        tracker = leases[0].tracker
        try:
            tracker.finish_and_lease(leases, 0, stale=True)
        except BaseException:  # noqa: BLE001 - they stay pending, and the fetcher logs the outage
            logger.debug("Could not save job results.", exc_info=True, extra=tracker.log_extra)
        else:
            self._fetcher.wake(tracker, released=count_released(leases))
