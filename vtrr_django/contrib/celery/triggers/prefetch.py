"""The leases that a drain holds besides the running one, and the thread that ends them in time."""

from __future__ import annotations

import math
import os
import threading
import time
from collections import deque
from collections.abc import Callable
from functools import partial

from vtrr_django.contrib.celery.triggers import ledger
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.renewal import LeaseRenewer
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.run_now import RETRY_MARK
from vtrr_django.worker.prefetch_size import PREFETCH_SECONDS


class Prefetch:
    """A drain's jobs that have not started, and those whose outcomes are not saved yet.

    As in ``vtrr_worker``, it is *broken up* after ``PREFETCH_SECONDS``, so that a slow job doesn't
    delay the others. A waiting lease already has the outcome that releases it.

    Attributes:
        has_ledger: Whether its state is recorded for the pool's other processes.
        request_id: The id of the Celery request that runs the current job.
        lock: Held while its leases are being changed or saved.
    """

    def __init__(self, tracker: LeaseTracker, request_id: str) -> None:
        self.has_ledger = ledger.is_available()
        self.request_id = request_id
        self.waiting: deque[Lease] = deque()
        self.completed: list[Lease] = []
        self.deadline = time.monotonic()
        self.lock = threading.RLock()
        self._tracker = tracker
        self._running = ""
        self._is_recorded = False

    @property
    def has_ended(self) -> bool:
        """Whether its deadline has passed, and nothing is left to break up."""
        return self.deadline <= time.monotonic() and not (self.waiting or self.completed)

    def start_next(self) -> Lease | None:
        """Return the next job, unless it is too late for that."""
        with self.lock:
            if not self.waiting:
                return None
            lease = self.waiting.popleft()
            # Other processes only read the ledger after the deadline, so write it first.
            self.record(running=lease)
            if time.monotonic() < self.deadline:
                lease.outcome = None
                return lease
            self.waiting.appendleft(lease)
            self.record(running=None)
            return None

    def complete(self, lease: Lease) -> None:
        """Leave a completed job's outcome to a later call."""
        with self.lock:
            self.completed.append(lease)
            self.record(running=None)

    def finish_and_lease(self, lease: Lease, count: int) -> None:
        """Save all outcomes, and lease ``count`` jobs."""
        with self.lock:
            if is_plain(lease.outcome):
                self.completed.append(lease)
                finished, running = self.completed, None
            else:
                finished, running = [*self.completed, lease], lease
            if count or self._is_recorded:
                self.record(running, is_leasing=bool(count))
            self.completed = []
            leases = self._tracker.finish_and_lease(finished, count)
            for new in leases:
                new.outcome = new.release_outcome()
            if leases:
                self.waiting.extend(leases)
                self.deadline = time.monotonic() + PREFETCH_SECONDS
            if self._is_recorded:
                self.record(running=None)

    def break_up(self) -> int:
        """Save the outcomes, and release the waiting jobs. Return the number of those leases."""
        with self.lock:
            leases = [*self.completed, *self.waiting]
            if not leases:
                return 0
            self.completed = []
            self.waiting.clear()
            try:
                self._tracker.finish_and_lease(leases, 0, stale=True)
            except Exception as error:  # noqa: BLE001 - the renewer saves them later
                self._tracker.outage.failed(error)
            self._write(is_leasing=False)
            return len(leases)

    def close(self) -> None:
        """Delete the ledger's entry."""
        if self._is_recorded:
            ledger.write(None)

    def record(self, running: Lease | None, *, is_leasing: bool = False) -> None:
        """Record in the ledger which job is running."""
        with self.lock:
            self._running = "" if running is None else running.job.token
            self._write(is_leasing=is_leasing)

    def _write(self, *, is_leasing: bool) -> None:
        if not self.has_ledger:
            return
        self._is_recorded = True
        entry = ledger.Entry(
            pid=os.getpid(),
            queue=self._tracker.name,
            prefix=self._tracker.prefix,
            request_id=self.request_id,
            running=self._running,
            waiting=[lease.job.token for lease in self.waiting],
            completed={lease.job.token: lease.runtime or 0.0 for lease in self.completed},
            deadline=self.deadline,
            is_leasing=is_leasing,
        )
        ledger.write(entry)


def is_plain(outcome: Outcome | None) -> bool:
    """Return whether an outcome is a success without a result, which the ledger can hold."""
    return outcome is not None and outcome.kind is OutcomeKind.ACK and outcome.result is None


class PrefetchWatcher:
    """Makes the lease renewer end overdue prefetches, also those of the pool's other processes.

    ``send_triggers`` gets the number of leases that have ended, because other jobs may start now.
    """

    def __init__(
        self,
        queue: Queue,
        tracker: LeaseTracker,
        renewer: LeaseRenewer,
        send_triggers: Callable[[int], None],
    ) -> None:
        self._queue = queue
        self._tracker = tracker
        self._renewer = renewer
        self._send_triggers = send_triggers
        self._prefetches: set[Prefetch] = set()
        self._due = math.inf
        self._ended: list[ledger.Entry] = []
        self._read_at = 0.0
        self._save_pending, renewer.also = renewer.also, self._tick

    def watch(self, prefetch: Prefetch) -> None:
        """Wake the renewer, if necessary, to time the jobs that have just been leased."""
        self._prefetches.add(prefetch)
        if self._due == math.inf:
            self._renewer.wake()

    def forget(self, prefetch: Prefetch) -> None:
        self._prefetches.discard(prefetch)

    def _tick(self) -> float:
        for prefetch in self._prefetches.copy():
            # A drain can hold the lock while it waits for the store. Renewals must go on.
            if prefetch.deadline <= time.monotonic() and prefetch.lock.acquire(blocking=False):
                try:
                    if prefetch.deadline <= time.monotonic():
                        self._send_triggers(prefetch.break_up())
                finally:
                    prefetch.lock.release()
        if self._read_at <= time.monotonic():
            self._end_abandoned()
        # A drain sets its deadline before it reads _due, so no prefetch is missed.
        self._due = math.inf
        deadlines = [one.deadline for one in self._prefetches.copy() if not one.has_ended]
        self._due = min(deadlines, default=math.inf)
        return min(self._due, self._save_pending())

    def _end_abandoned(self) -> None:
        self._read_at = time.monotonic() + ledger.FROZEN_SECONDS
        entries = [entry for entry in ledger.entries() if entry.queue == self._queue.name]
        self._ended = [entry for entry in self._ended if entry in entries]
        for entry in entries:
            if entry.is_abandoned and entry not in self._ended:
                try:
                    self._tracker.hooks.before_store()
                    self._send_triggers(self._end_leases(entry))
                except Exception as error:  # noqa: BLE001 - a later round tries again
                    self._read_at = time.monotonic() + self._tracker.outage.failed(error)
                    return
                self._ended.append(entry)
                ledger.discard(entry)

    def _end_leases(self, entry: ledger.Entry) -> int:
        """Complete or release a process's jobs. The running one's lease is left to expire."""
        outcomes = []
        for token, job_id in self._queue.engine.leases_with_prefix(entry.prefix).items():
            end = partial(Outcome, job_id=job_id, token=token)
            is_new = entry.is_leasing and token != entry.running and not token.endswith(RETRY_MARK)
            if token in entry.completed:
                outcomes.append(end(kind=OutcomeKind.ACK, runtime=entry.completed[token]))
            elif token in entry.waiting or is_new:
                outcomes.append(end(kind=OutcomeKind.RELEASE, runtime=0.0))
        if outcomes:
            self._queue.source.exchange(LeaseRequest(outcomes, worker_id=self._tracker.worker_id))
        return len(outcomes)
