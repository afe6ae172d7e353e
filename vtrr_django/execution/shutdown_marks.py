"""Mark a stopping worker's leases, so that their expiry doesn't count towards MAX_TIMEOUTS."""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from vtrr_django.domain.values import pluralize
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.logs import Outage, logger
from vtrr_django.execution.suspects import is_last_attempt

CHECK_SECONDS = 0.25


class ShutdownMarks:
    """Records a shutdown on a worker's leases, so their expiry doesn't use up ``MAX_TIMEOUTS``."""

    def __init__(self, tracker: LeaseTracker) -> None:
        self._tracker = tracker
        self._marked: set[Lease] = set()
        activity = f"recording the shutdown for queue {tracker.name}"
        self._outage = Outage(activity, tracker.log_extra, logging.WARNING)

    def update(self, *dropped: Lease) -> float:
        """Mark held and ``dropped`` (no longer renewed) leases as belonging to a stopping worker.

        Jobs past their hard time limit lose the mark. Return the monotonic time to call this again.
        """
        wanted = {
            one for one in (*self._marked, *self._tracker.held(), *dropped) if not one.overdue
        }
        try:
            if new := wanted - self._marked:
                self._save(new, stopping=True)
                count = pluralize(len(new), "lease")
                logger.debug("Recorded the shutdown on %s.", count, extra=self._tracker.log_extra)
            if overdue := self._marked - wanted:
                self._save(overdue, stopping=False)
        except Exception as error:  # noqa: BLE001 - the next call tries again
            return time.monotonic() + self._outage.failed(error)
        self._outage.recovered()
        self._marked = wanted
        return time.monotonic() + CHECK_SECONDS

    def _save(self, leases: Collection[Lease], *, stopping: bool) -> None:
        tracker = self._tracker
        tracker.hooks.before_store()
        if stopping:
            tracker.setup.before_mark(leases)
        tracker.source.mark_stopping({lease.job.token: lease.job.id for lease in leases}, stopping)


@contextmanager
def uncounted_wait(lease: Lease) -> Iterator[None]:
    """Keep a worker crash during the block from failing a job that is on its last attempt."""
    tracker, job = lease.tracker, lease.job

    def mark(stopping: bool) -> None:
        if tracker.setup.is_stopping() or not is_last_attempt(job, tracker.config):
            return
        try:
            with tracker.setup.store_connections():
                tracker.source.mark_stopping({job.token: job.id}, stopping)
        except Exception as error:  # noqa: BLE001 - the job can run anyway
            tracker.outage.failed(error)

    mark(True)
    yield
    mark(False)
