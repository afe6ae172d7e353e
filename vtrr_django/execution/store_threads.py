"""The background threads that every runner needs for the queues of one store."""

from __future__ import annotations

import threading
from collections.abc import Callable, Collection, Hashable, Iterable, Sequence
from typing import Any

from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.listening import ListenerThread
from vtrr_django.execution.maintenance import MaintenanceThread
from vtrr_django.execution.renewal import LeaseRenewer
from vtrr_django.execution.threads import BackgroundThread


def group_by_store(trackers: Iterable[LeaseTracker]) -> list[list[LeaseTracker]]:
    """Group queues that share a store and a history database.

    Each group gets its own threads, so a blocked store cannot make other leases expire.
    """
    groups: dict[Hashable, list[LeaseTracker]] = {}
    for tracker in trackers:
        groups.setdefault(tracker.config.stores, []).append(tracker)
    return list(groups.values())


class StoreThreads:
    """Creates, starts and stops the background threads for the queues of one store.

    ``maintenance`` replaces the default maintenance thread. ``on_jobs`` gets the names of queues
    that may have new jobs. ``is_shutting_down`` is polled if the process gets no shutdown signal.
    """

    def __init__(
        self,
        trackers: Sequence[LeaseTracker],
        *,
        maintenance: MaintenanceThread | None = None,
        on_jobs: Callable[[Collection[str]], object] | None = None,
        is_shutting_down: Callable[[], bool] | None = None,
    ) -> None:
        self.trackers = trackers
        self.renewer = LeaseRenewer(trackers)
        self.renewer.is_shutting_down = is_shutting_down
        self.maintenance = maintenance or MaintenanceThread(trackers)
        self.background: list[BackgroundThread] = [self.renewer, self.maintenance]
        sources = [one.source for one in trackers if one.source.maintained is not None]
        self.listeners = [ListenerThread(sources, on_jobs)] if sources and on_jobs else []

    def start(self, start: Callable[[Any], object] = threading.Thread.start) -> None:
        """Pass each thread to ``start``. A tracker's monitor starts when a job first needs it."""
        for tracker in self.trackers:
            tracker.before_threads_start()
        for thread in (*self.background, *self.listeners):
            start(thread)

    def stop(self) -> list[BackgroundThread]:
        """Ask all threads to exit. Return the ones to join, because they may still save data."""
        threads = [*self.background, *(tracker.monitor for tracker in self.trackers)]
        for thread in threads:
            thread.stop()
        for listener in self.listeners:
            listener.stop()
        return threads
