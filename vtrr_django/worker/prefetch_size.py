"""Decide how many jobs a thread leases next, from how long its last ones took."""

from __future__ import annotations

from vtrr_django.domain.http.protocol import MAX_CLAIMED
from vtrr_django.domain.settings.config import Prefetch
from vtrr_django.execution.leases import LeaseTracker

PREFETCH_SECONDS = 0.05
"""How long a prefetch may take before its other jobs are released."""

LARGE_SECONDS = 0.003
"""How long prefetches of over ten jobs may take to run, summed over a worker's threads.

Leasing and saving such short jobs takes several times as long, and a new tenant waits for that too.
"""

COSTLY_FACTOR = 3
"""How much larger they are beside an old snapshot, where each lease leaves rows behind."""


def largest_size(tracker: LeaseTracker, seconds_per_job: float, threads: int) -> int:
    """Return the most jobs for one prefetch, while this many threads are serving the queue."""
    if (setting := tracker.config.prefetch) is not Prefetch.BY_TIME:
        return setting
    if tracker.config.max_timeouts in (1, 2):  # A lost host would fail them, or make them suspects.
        return int(setting)
    size = LARGE_SECONDS / max(seconds_per_job * threads, LARGE_SECONDS / MAX_CLAIMED)
    return max(int(setting), round(size * COSTLY_FACTOR if tracker.is_costly else size))
