"""Decide what happens to the triggers that arrive while a process waits for the database."""

from __future__ import annotations

import threading
import time
from typing import Final

from vtrr_django.contrib.celery.triggers import pool_times
from vtrr_django.execution.database_wait import DatabaseDown
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.logs import LONGEST_PAUSE

SAME_OUTAGE_SECONDS: Final = 3 * LONGEST_PAUSE


class Postponing:
    """Sends triggers back to the broker for other workers, but only a limited number at a time.

    Reclaiming keeps adding triggers, because it cannot see the postponed ones. Each also counts for
    ``--max-tasks-per-child``, so that a pool would keep replacing its processes.
    """

    def __init__(self, tracker: LeaseTracker) -> None:
        self._tracker = tracker
        self._due: list[float] = []
        self._lock = threading.Lock()

    def pause_after(self, error: DatabaseDown) -> float | None:
        """Log the outage once for the pool. Return the trigger's delay, or None to discard it."""
        outage, event = self._tracker.outage, f"outage of {self._tracker.name}"
        is_newcomer = not outage.failures and pool_times.is_recent(event, SAME_OUTAGE_SECONDS)
        pool_times.record(event)
        pause = outage.failed(error, is_logged=is_newcomer)
        if is_newcomer:
            has_turn = pool_times.take_turn(f"trigger in {event}", LONGEST_PAUSE / 2)
            return LONGEST_PAUSE if has_turn else None
        now = time.monotonic()
        with self._lock:
            self._due = [due for due in self._due if due > now]
            if len(self._due) >= self._tracker.config.max_concurrency:
                return None
            self._due.append(now + pause)
        return pause
