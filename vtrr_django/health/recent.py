"""Let frequent scrapes and health requests share the counts of a large queue."""

from __future__ import annotations

import threading
import time
from collections.abc import Callable, Hashable
from typing import Any, Final, TypeVar, cast
from weakref import WeakKeyDictionary

from vtrr_django.domain.forks import at_fork
from vtrr_django.domain.job import QueueStats
from vtrr_django.queues.queue import Queue

T = TypeVar("T")

LARGE_JOBS: Final = 2000
"""A queue with fewer unfinished jobs is cheap to count, so its counts are always current."""

KEEP_SECONDS: Final = 10.0

_WAIT_SECONDS: Final = 5.0
"""How long a request waits for another's query, which may hang, before it makes its own."""


class RecentCounts:
    """The results of the queries that read all of one queue's jobs or tenants."""

    def __init__(self, queue: Queue) -> None:
        self.config = queue.config
        self._lock = threading.Lock()
        self._results: dict[Hashable, Any] = {}
        self._expires = 0.0

    def get(self, key: Hashable, query: Callable[[], T]) -> T:
        """Return a recent result of a query, or else run it. Concurrent callers share one run."""
        if not self._lock.acquire(timeout=_WAIT_SECONDS):
            return query()
        try:
            if time.monotonic() >= self._expires:
                self._results = {key: query()}
                self._expires = time.monotonic() + KEEP_SECONDS
            elif key not in self._results:
                self._results[key] = query()
            return cast("T", self._results[key])
        finally:
            self._lock.release()


_large: WeakKeyDictionary[Queue, RecentCounts] = WeakKeyDictionary()
at_fork(after_in_child=_large.clear)


def recent_counts(queue: Queue) -> RecentCounts | None:
    """Return a queue's recent results, if it was large when it was last counted."""
    found = _large.get(queue)
    return found if found is not None and found.config is queue.config else None


def remember_if_large(queue: Queue, stats: QueueStats | None) -> RecentCounts | None:
    """Record a queue's job counts, and return where to keep its other results, if anywhere."""
    if stats is None or stats.ready + stats.scheduled + stats.leased < LARGE_JOBS:
        _large.pop(queue, None)
        return None
    found = _large[queue] = recent_counts(queue) or RecentCounts(queue)
    found.get("stats", lambda: stats)
    return found
