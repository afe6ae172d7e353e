"""Run a suspect alone in a threads, gevent or eventlet pool, where a crash ends every job.

Waiting for the other jobs only saves them from an expired lease. They aren't suspects, so that
would not fail them, and the wait can have a timeout. Two suspects never run together.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Final

from vtrr_django.contrib.celery.pool import is_green, is_prefork, is_shutting_down
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import postpone
from vtrr_django.execution.shutdown_marks import uncounted_wait
from vtrr_django.execution.suspects import ALONE, LONG_JOB_SECONDS, is_suspect

POLL_SECONDS: Final = 0.2


@dataclass(eq=False)
class Slot:
    """A trigger or delivery that may hold a lease, and when its current job started."""

    lease: Lease | None = None
    started_at: float = field(default_factory=time.monotonic)

    @property
    def is_overdue(self) -> bool:
        """Whether the job has exceeded its hard time limit and given up its lease."""
        return self.lease is not None and self.lease.overdue

    @property
    def is_worth_waiting_for(self) -> bool:
        """Whether the job can be expected to end."""
        return not self.is_overdue and time.monotonic() - self.started_at < LONG_JOB_SECONDS


class Gate:
    """Keeps a process from starting jobs while a suspect is waiting or running."""

    def __init__(self) -> None:
        self._changed = threading.Condition()
        self._slots: set[Slot] = set()
        self._suspect: Slot | None = None

    @property
    def is_closed(self) -> bool:
        """Whether a suspect has the process to itself, or is waiting for that."""
        suspect = self._suspect
        return suspect is not None and suspect.is_worth_waiting_for

    def enter(self, slot: Slot) -> bool:
        """Allow a slot to take jobs. Return False if the gate is closed."""
        with self._changed:
            if self.is_closed:
                return False
            self._slots.add(slot)
            return True

    def leave(self, slot: Slot) -> None:
        """Record that a slot holds no lease."""
        with self._changed:
            self._slots.discard(slot)
            if self._suspect is not None:
                self._changed.notify_all()
            if self._suspect is slot:
                self._suspect = None

    def wait_until_open(self, timeout: float) -> None:
        """Wait for the suspect to finish, for at most ``timeout`` seconds."""
        with self._changed:
            self._changed.wait_for(lambda: not self.is_closed, timeout)

    def admit(self, slot: Slot, lease: Lease, max_wait: Callable[[], float]) -> bool:
        """Wait until a job may start. If it may not, set its outcome and return False."""
        slot.lease, slot.started_at = lease, time.monotonic()
        suspect = is_suspect(lease.job, lease.tracker.config)
        return not suspect or self.isolate(slot, lease, max_wait)

    def claim(self, slot: Slot, lease: Lease) -> bool:
        """Close the gate for a suspect. If another has it, set the outcome and return False."""
        with self._changed:
            if self._suspect is not None and not self._suspect.is_overdue:
                # If the gate is open, the next trigger would lease a released job again at once.
                closed = self.is_closed
                lease.outcome = lease.release_outcome() if closed else postpone(lease, ALONE)
                return False
            self._suspect = slot
            return True

    def isolate(self, slot: Slot, lease: Lease, max_wait: Callable[[], float]) -> bool:
        """Do what :meth:`admit` does for a suspect."""
        if not self.claim(slot, lease):
            return False
        logger.info(
            "Job %s will run alone in this process, because it may have crashed a worker.",
            label(lease.job),
            extra=lease.log_extra,
        )
        admitted = False
        try:
            with uncounted_wait(lease):
                admitted = self._wait_for_others(slot, slot.started_at + max_wait())
        finally:
            if not admitted:  # It hasn't started, so its lease must not expire.
                lease.outcome = lease.release_outcome()
        slot.started_at = time.monotonic()
        return admitted

    def _wait_for_others(self, slot: Slot, deadline: float) -> bool:
        with self._changed:
            while not is_shutting_down():
                left = deadline - time.monotonic()
                if left <= 0 or not any(one.is_worth_waiting_for for one in self._slots - {slot}):
                    return True
                self._changed.wait(min(left, POLL_SECONDS))
        return False


def longest_wait(time_limit: float | None) -> float:
    """Return how long a suspect may wait. Except in threads, its time limit is already running."""
    is_running = is_green() or is_prefork()
    return min(LONG_JOB_SECONDS, time_limit / 10) if time_limit and is_running else LONG_JOB_SECONDS


gate: Final = Gate()
"""All queues share this, because they share the process."""
