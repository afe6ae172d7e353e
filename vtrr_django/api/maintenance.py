"""Run queue maintenance after responses and during long polls.

Remote workers cannot maintain a queue, and there may be no other workers.
"""

from __future__ import annotations

import threading
import time
from typing import Final

from vtrr_django.db.store import SHORT_TIMEOUT, lock_timeout
from vtrr_django.domain.forks import at_fork
from vtrr_django.execution.maintenance import create_steps
from vtrr_django.queues.queue import Queue

SHUTDOWN_LOCK_TIMEOUT: Final = 3.0


class RequestMaintenance:
    """Maintains one queue from request threads, without waiting for locks."""

    def __init__(self, queue: Queue) -> None:
        self._lock = threading.Lock()
        self._paused_until = 0.0
        self._steps = create_steps(queue.source)

    def run_due(self) -> None:
        """Run the steps that are due, unless another thread is running them.

        A failure pauses all steps, so that they don't each wait for an unavailable store.
        """
        if not self._lock.acquire(blocking=False):
            return
        try:
            if time.monotonic() < self._paused_until:
                return
            with lock_timeout(SHORT_TIMEOUT):
                # The longest overdue step goes first, so one that keeps failing blocks no other.
                for step in sorted(self._steps.values(), key=lambda step: step.due):
                    if step.is_due and (pause := step.try_run()):
                        step.due = self._paused_until = time.monotonic() + pause
                        break
        finally:
            self._lock.release()

    def close(self) -> None:
        """Save the remaining statistics."""
        with self._lock, lock_timeout(SHUTDOWN_LOCK_TIMEOUT):
            self._steps["measure"].try_run()


_known: dict[str, RequestMaintenance] = {}
at_fork(after_in_child=_known.clear)  # Threads of the parent may hold their locks.


def maintain(queue: Queue) -> None:
    """Run the maintenance that is due. Errors are logged."""
    if queue.name not in _known:
        _known.setdefault(queue.name, RequestMaintenance(queue))
    _known[queue.name].run_due()


def close() -> None:
    """Save this process's statistics before the server exits."""
    for maintenance in list(_known.values()):
        maintenance.close()
