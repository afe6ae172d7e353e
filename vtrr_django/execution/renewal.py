"""The thread that renews leases.

It only uses the queue's store, so a blocked broker or history database cannot make leases expire.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from functools import partial

from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import Renewal
from vtrr_django.domain.leasing.request import OFTEN_SECONDS
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.logs import Outage, label, logger
from vtrr_django.execution.shutdown_marks import CHECK_SECONDS, ShutdownMarks
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread

RENEWALS_PER_CALL = 500


class LeaseRenewer(BackgroundThread):
    """The thread that renews a process's leases on one store, and records its shutdown on them.

    It polls ``is_shutting_down`` if the process gets no signal. Each round calls ``also``, which
    returns when it is next due, and by default saves the outcomes that an outage left pending.
    """

    def __init__(self, trackers: Sequence[LeaseTracker]) -> None:
        first = trackers[0]
        super().__init__(f"vtrr-renewer-{first.name}", first.hooks, first.worker_id)
        self._trackers = trackers
        self._schedules = [RenewalSchedule(tracker) for tracker in trackers]
        self._marks: list[ShutdownMarks] = []
        self._flush_at = 0.0
        self.is_shutting_down: Callable[[], bool] | None = None
        self.also: Callable[[], float] = self._save_pending
        self._lock, self._substitute_lock = threading.Lock(), threading.Lock()

    def run(self) -> None:
        for tracker, schedule in zip(self._trackers, self._schedules, strict=True):
            if tracker.source.maintained is not None:  # An HTTP client's threads share connections.
                tracker.renew_if_late = partial(self._renew_if_late, schedule)
        super().run()

    def _renew_if_late(self, schedule: RenewalSchedule) -> None:
        """Renew from the calling thread if the renewer is late, as when it cannot reconnect."""
        if schedule.late_at <= time.monotonic() and not self._substitute_lock.locked():
            with self._substitute_lock:
                schedule.renew()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Keep every thread from renewing during the block."""
        with self._lock, self._substitute_lock:
            yield

    def record_shutdown(self) -> None:
        """Start marking leases so that, if the worker is killed, ``MAX_TIMEOUTS`` ignores them."""
        for tracker in self._trackers:
            tracker.slots = 0
        self._marks = self._marks or [ShutdownMarks(tracker) for tracker in self._trackers]

    def tick(self) -> float:
        due = []
        if self.is_shutting_down is not None:
            due.append(time.monotonic() + CHECK_SECONDS)
            if self.is_shutting_down():
                self.record_shutdown()
        due += [marks.update() for marks in self._marks]
        for schedule in self._schedules:
            with self._lock:
                due.append(schedule.renew_if_due())
        return min(*due, self.also())

    def finalize(self) -> None:
        with self.guard:
            for marks in self._marks:  # The last job may have just exceeded its hard time limit.
                marks.update()

    def _save_pending(self) -> float:
        pending = [tracker for tracker in self._trackers if tracker.has_pending]
        if pending and self._flush_at <= time.monotonic():
            self._flush_at = time.monotonic() + RETRY_SECONDS
            for tracker in pending:
                tracker.flush()
        return self._flush_at if any(tracker.has_pending for tracker in pending) else math.inf


class RenewalSchedule:
    """Renews one worker's leases on a queue every third of ``LEASE_SECONDS``, or more often.

    It skips leases that are younger than half of that interval, so short jobs are never renewed.
    Every lease is still renewed by the time half of it has elapsed. If no renewal has succeeded by
    ``late_at``, another thread should call :meth:`renew`.
    """

    def __init__(self, tracker: LeaseTracker) -> None:
        self._tracker = tracker
        self._interval = tracker.config.lease_seconds / 3
        if tracker.config.reliable_enqueue and tracker.config.engine == "redis":
            self._interval = min(self._interval, OFTEN_SECONDS)
        self._due = time.monotonic() + self._interval if tracker.config.heartbeat else math.inf
        self.late_at = self._due + self._interval / 4
        self._borrows = False
        self._outage = Outage(
            f"renewing leases for queue {tracker.name}", tracker.log_extra, logging.WARNING
        )

    def renew_if_due(self) -> float:
        """Renew leases if it is time, and return when to call this again."""
        if self._due <= time.monotonic():
            # After a failure, alternate between the executors' connections and our own.
            with self._tracker.setup.store_connections() if self._borrows else nullcontext():
                self._borrows = not self.renew() and not self._borrows
        return self._due

    def renew(self) -> bool:
        """Renew the leases now. After an error, log it and return False."""
        now = time.monotonic()
        held = [lease for lease in self._tracker.held() if not lease.overdue]
        leases = [
            lease
            for lease in (*held, *self._tracker.ending)
            if now - lease.renewed_at >= self._interval / 2
            # An atomic job locks its row to commit. Waiting for it would delay the other renewals.
            and not (lease.committing and lease.outcome is None)
        ]
        try:
            for chunk in chunked(leases, RENEWALS_PER_CALL):
                self._renew(chunk, now)
        except BaseException as exc:  # noqa: BLE001 - other queues still need their renewals
            pause = self._outage.failed(exc)
            if self._due <= now:  # Another thread must not postpone the renewer's next attempt.
                self._due = time.monotonic() + min(pause, self._interval / 3)
            return False
        if leases:
            self._outage.recovered()
        self._due = now + self._interval
        self.late_at = self._due + self._interval / 4
        return True

    def _renew(self, leases: Sequence[Lease], now: float) -> None:
        self._tracker.hooks.before_store()
        renewals = [
            Renewal(job_id=lease.job.id, token=lease.job.token, runtime=_runtime(lease, now))
            for lease in leases
        ]
        results = self._tracker.source.renew_many(renewals)
        for lease, renewed in zip(leases, results, strict=False):
            if renewed:
                lease.renewed_at = now
            elif self._tracker.mark_lost(lease):
                logger.warning(
                    "Job %s lost its lease because it was reclaimed or finished elsewhere. It "
                    "may run twice.",
                    label(lease.job),
                    extra=lease.log_extra,
                )


def _runtime(lease: Lease, now: float) -> float:
    if lease.started_at is None:
        return 0.0
    return max(0.0, now - lease.started_at) if lease.runtime is None else lease.runtime
