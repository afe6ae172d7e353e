"""The queues that a worker consumes, and the threads that every worker needs for them."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

from django.db import connections

from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.threads import start_guarded
from vtrr_django.contrib.celery.gate import Slot
from vtrr_django.contrib.celery.pool import is_shutting_down
from vtrr_django.domain.job import Renewal
from vtrr_django.domain.leasing.request import Wait, assign_slots
from vtrr_django.execution.groups import in_group
from vtrr_django.execution.leases import Lease, LeaseTracker, RunnerSetup
from vtrr_django.execution.store_threads import StoreThreads
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread
from vtrr_django.queues.queue import MAX_PER_LEASE, Queue
from vtrr_django.worker.queue_shares import QueueShare

POLL_SECONDS: Final = 0.25

MIN_WAIT_SECONDS: Final = 0.01
"""The shortest pause after a rate limit has held jobs back."""


class Feed:
    """A queue that the worker consumes.

    Attributes:
        poll_at: When to lease next. It is 0 if more jobs are expected.
        is_busy: Whether its last lease found jobs, or its store has reported some since.
        alone_at: When no other feed was last busy.
        priority: The highest priority in the last lease, unless that was empty.
        unsaved: The places in the gate of jobs whose outcomes are pending.
    """

    def __init__(self, queue: Queue, feeder: BackgroundThread, fair: FairOptions) -> None:
        self.queue = queue
        setup = RunnerSetup(
            on_wait=self._on_wait, before_mark=self._refund_starts, is_stopping=is_shutting_down
        )
        self.tracker = LeaseTracker(queue.source, feeder.worker_id, feeder.hooks, setup)
        self.poll_at = self.paused_until = self.called_at = 0.0
        self.share = QueueShare()
        self.is_busy = False
        self.alone_at = 0.0
        self.priority: int | None = None
        self.unsaved: list[Slot] = []
        self._fair = fair

    def _refund_starts(self, leases: Collection[Lease]) -> None:
        """Keep a shutdown from using up the starts of tasks that may run again."""
        renewals = [
            Renewal(job_id=job.id, token=job.token, runtime=0, delivery_count=job.delivery_count)
            for job in (lease.job for lease in leases)
            if job.timeouts and self._fair.may_repeat(job.task_name)
        ]
        if renewals:
            self.queue.source.renew_many(renewals)

    def _on_wait(self, wait: Wait) -> None:
        self.poll_at = min(self.poll_at, time.monotonic() + max(wait.seconds, MIN_WAIT_SECONDS))

    def call(self, count: int, prefetch_size: int = 1) -> list[Lease]:
        """Save the pending outcomes, and lease up to ``count`` jobs in prefetches for one slot."""
        now, count = time.monotonic(), min(count, MAX_PER_LEASE)
        if self.priority is None and self.tracker.config.counts_slots:
            # The last lease was empty. The new jobs may be long, so none is leased ahead.
            count, prefetch_size = math.ceil(count / prefetch_size), 1
        prefetches = tuple(min(prefetch_size, left) for left in range(count, 0, -prefetch_size))
        stale, self.called_at = now - self.called_at > RETRY_SECONDS, now
        if count:
            self.poll_at = now + POLL_SECONDS
        try:
            leases = self.tracker.finish_and_lease([], *prefetches, stale=stale)
        except Exception as error:  # noqa: BLE001 - the outcomes stay pending
            self.paused_until = time.monotonic() + self.tracker.outage.failed(error)
            self.is_busy = False
            return []
        self.tracker.outage.recovered()
        if self.tracker.config.counts_slots:
            marks = [object() for _ in prefetches]
            for lease, slot in zip(leases, assign_slots(prefetches, len(leases)), strict=True):
                lease.prefetch = marks[slot]
        if count:
            self.priority = max((lease.job.priority for lease in leases), default=None)
            self.is_busy = bool(leases)
        if leases:
            self.share.last_turn = now
        if count and len(leases) == count:
            self.poll_at = 0.0
        return leases


def skip_idle(feeds: Sequence[Feed]) -> list[Feed]:
    """If a poll is due, check one store's quiet feeds together. Return those that need none."""
    now = time.monotonic()
    quiet = {
        feed.tracker: feed
        for feed in feeds
        if feed.poll_at and not (feed.is_busy or feed.tracker.outage.failures)
    }
    is_cheaper = len(quiet) > 1 or any(tracker.config.rate for tracker in quiet)
    if not (is_cheaper and any(feed.poll_at <= now for feed in quiet.values())):
        return []
    checked = (quiet[tracker] for tracker in in_group(list(quiet), lambda group: group.idle()))
    idle = [feed for feed in checked if feed.poll_at]  # The store may have reported a job since.
    for feed in idle:
        feed.poll_at = now + POLL_SECONDS
    return idle


def consumed_queues(consumer: Any) -> list[str]:
    """Return the names of the Celery queues that a worker consumes now, in their order."""
    if consumer is None or (source := consumer.task_consumer) is None:
        return []
    names = [queue.name for queue in source.queues]
    return names if any(map(source.consuming_from, names)) else []


def start_threads(feeds: Sequence[Feed], wake_feeder: Callable[[], object]) -> StoreThreads:
    """Start the threads for queues that share a store, so that they share connections too."""

    def on_jobs(names: Collection[str]) -> None:
        for feed in feeds:
            if feed.queue.name in names:
                feed.poll_at = 0.0
                feed.is_busy = True
        wake_feeder()

    alias = feeds[0].queue.engine.transaction_alias
    # On SQLite, a listener would keep its file open while the worker forks.
    listens = alias is None or connections[alias].vendor != "sqlite"
    threads = StoreThreads(
        [feed.tracker for feed in feeds],
        on_jobs=on_jobs if listens else None,
        is_shutting_down=is_shutting_down,
    )
    # Only the feeder saves outcomes. Its lease could overtake another thread's call, and the store
    # would then count a free slot against the tenant that last had it.
    threads.renewer.also = lambda: math.inf
    threads.start(start_guarded)
    return threads
