"""The thread in a worker's main process that leases held messages and saves their outcomes."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Collection
from itertools import islice
from typing import Any, Final

from django.db import connections

from vtrr_django.connections import DjangoHooks
from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.delivery import Delivery
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.threads import start_guarded
from vtrr_django.contrib.celery.lease_renewer import LeaseRenewer
from vtrr_django.domain.job import CELERY_MESSAGE, UNKNOWN_TASK, OutcomeKind
from vtrr_django.execution.leases import Lease, LeaseTracker, drain
from vtrr_django.execution.listening import ListenerThread
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.run import fail, postpone
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.maintenance import MaintenanceThread
from vtrr_django.queues.queue import MAX_PER_LEASE, Queue

POLL_SECONDS: Final = 0.25

BATCH_SECONDS: Final = 0.1
"""About this much work is leased ahead, so that short tasks don't wait for the store."""

SHORT_SECONDS: Final = 0.25
"""Nothing is leased ahead of tasks that take longer."""

AHEAD_SECONDS: Final = 1.0
"""A job that was leased ahead is released if the pool has no room for it by then."""

FORGOTTEN_SECONDS: Final = 2.0
"""How long the pool has to start a task after the worker stopped consuming."""


class _Feed:
    """A queue that the worker consumes, and the threads that every worker needs for it."""

    def __init__(self, queue: Queue, feeder: Feeder) -> None:
        self.queue = queue
        self.tracker = tracker = LeaseTracker(queue, feeder.worker_id, feeder.hooks)
        self.poll_at = self.paused_until = self.called_at = self.served_at = 0.0
        self._feeder = feeder
        maintenance = MaintenanceThread(tracker)
        self.steps = maintenance.add_queue(tracker, queue.reclaim)
        self.threads: list[BackgroundThread | ListenerThread] = []
        alias = queue.engine.transaction_alias
        # A SQLite listener would keep its connection open while the worker forks.
        if alias is None or connections[alias].vendor != "sqlite":
            self.threads.append(ListenerThread([queue], self._on_jobs))
            self.threads[0].start()
        for thread in (maintenance, LeaseRenewer(tracker)):
            self.threads.append(thread)
            start_guarded(thread)

    def _on_jobs(self, names: Collection[str]) -> None:
        self.poll_at = 0.0
        self._feeder.wake()

    def call(self, count: int) -> list[Lease]:
        """Save the pending outcomes, and lease up to ``count`` jobs."""
        now = time.monotonic()
        stale, self.called_at = now - self.called_at > RETRY_SECONDS, now
        if count:
            self.poll_at = now + POLL_SECONDS
        try:
            leases = self.tracker.finish_and_lease([], min(count, MAX_PER_LEASE), stale=stale)
        except Exception as error:  # noqa: BLE001 - the outcomes stay pending
            self.paused_until = time.monotonic() + self.tracker.outage.failed(error)
            return []
        self.tracker.outage.recovered()
        if leases:
            self.served_at = now
        if count and len(leases) == min(count, MAX_PER_LEASE):
            self.poll_at = 0.0
        return leases


class Feeder(BackgroundThread):
    """Keeps as many jobs as the pool can run, so the fair choice is made when there is room.

    Attributes:
        consumer: Celery's consumer while it is connected.
    """

    def __init__(self, fair: FairOptions, wake_loop: Callable[[], object]) -> None:
        super().__init__("vtrr-feeder", DjangoHooks(), new_worker_id())
        self.consumer: Any = None
        self._fair = fair
        self._wake_loop = wake_loop
        self._feeds: dict[str, _Feed] = {}
        self._deliveries: dict[Delivery, None] = {}  # In the order of their leases.
        self._undelivered: deque[Delivery] = deque()
        self._ready: deque[Delivery] = deque()
        self._in_pool: set[Delivery] = set()
        self._ended: deque[Delivery] = deque()
        self._size = 1
        self._ahead = 0  # For each slot in the pool.
        self._loop: int | None = None  # The thread that delivers jobs, while it isn't doing that.

    # These methods run in Celery's threads.

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None:
        """Pass leased jobs to Celery. The solo pool runs them here, so later ones must wait."""
        self._loop = threading.get_ident()
        self._fill_pool()
        for delivery in islice(drain(self._undelivered), len(self._undelivered)):
            delivery.deliver(consumer, handler)

    def _fill_pool(self) -> None:
        if self._loop != threading.get_ident():
            self._wake_loop()
            return
        self._loop = None
        try:
            while self._ready and len(self._in_pool) < self._size and self.consumer is not None:
                self._in_pool.add(delivery := self._ready.popleft())
                if not delivery.start():
                    self._in_pool.discard(delivery)
        finally:
            self._loop = threading.get_ident()

    def interrupt(self) -> None:
        """Stop leasing, because the worker has lost its broker or is shutting down."""
        self.consumer = None
        for delivery in self._deliveries.copy():
            delivery.interrupted_at = time.monotonic()
        self.wake()

    def on_ready(self, delivery: Delivery) -> None:
        """Start a task when the pool has room."""
        self._ready.append(delivery)
        self._fill_pool()

    def on_start(self) -> None:
        """Lease the next batch while the pool is busy, so that no task waits for this thread."""
        if self._ahead and len(self._deliveries) <= 2 * self._size:
            self.wake()

    def on_end(self, delivery: Delivery) -> None:
        """Save an outcome now if the pool has room, or else with the next batch."""
        self._ended.append(delivery)
        self._deliveries.pop(delivery, None)
        self._in_pool.discard(delivery)
        if self._ready:
            self._fill_pool()
        if len(self._deliveries) < self._size or not self._ahead:
            self.wake()

    # These methods run in the feeder's thread.

    def tick(self) -> float:
        consumer = self.consumer
        self._release_unstarted()
        self._collect()
        wanted, consumed = 0, self._consumed(consumer)
        if consumed:
            self._size = internals.pool_size(consumer)
            deliveries = self._deliveries.copy()
            parked = sum(delivery.is_parked for delivery in deliveries)
            parked = min(parked, consumer.initial_prefetch_count or parked)
            wanted = self._size * (1 + self._ahead) + parked - len(deliveries)
        now = time.monotonic()
        feeds = [feed for feed in self._feeds.values() if feed.paused_until <= now]
        due = [feed for feed in feeds if feed in consumed and feed.poll_at <= now]
        for feed in sorted(feeds, key=lambda feed: feed.served_at):
            count = 0
            if feed in due:
                count = max(0, math.ceil(wanted / len(due)))
                due.remove(feed)
            if count or feed.tracker.has_pending:
                wanted -= sum(map(self._accept, feed.call(count)))
        if self._undelivered or (self._ready and len(self._in_pool) < self._size):
            self._wake_loop()
        for feed in feeds:
            if feed.tracker.has_pending or (wanted > 0 and feed in consumed and not feed.poll_at):
                return max(now, feed.paused_until)
        return now + POLL_SECONDS

    def finalize(self) -> None:
        with self.guard:
            for delivery in self._deliveries.copy():
                delivery.release()
            self._collect()
            for feed in self._feeds.values():
                for thread in feed.threads:
                    thread.stop()
                try:
                    feed.tracker.release_all()
                except Exception as error:  # noqa: BLE001 - the leases expire instead
                    feed.tracker.outage.failed(error)
                feed.steps["archive"].try_run()
                feed.steps["measure"].try_run()

    def _consumed(self, consumer: Any) -> list[_Feed]:
        """Return the queues whose Celery queues the worker consumes, which can change."""
        source = None if consumer is None else consumer.task_consumer
        feeds = []
        for queue in self._fair.sources:
            if source is not None and source.consuming_from(self._fair.celery_queue(queue)):
                if queue.name not in self._feeds:
                    self._feeds[queue.name] = _Feed(queue, self)
                feeds.append(self._feeds[queue.name])
        return feeds

    def _accept(self, lease: Lease) -> bool:
        """Make a job wait for the pool, or else give it an outcome and return False."""
        job = lease.job
        if job.options is None or CELERY_MESSAGE not in job.options:
            problem = "Job %s was postponed. Queue %s uses make_fair() and cannot run other jobs."
            logger.error(problem, label(job), job.queue, extra=lease.log_extra)
            lease.outcome = postpone(lease, UNKNOWN_TASK)
        else:
            try:
                message = HeldMessage.from_options(job.options)
                if failure := message.failure_if_started(job):
                    logger.error(
                        "Job %s failed: %s", label(job), failure.reason, extra=lease.log_extra
                    )
                    lease.outcome = failure
                else:
                    delivery = Delivery(lease, message, self._fair, self)
                    self._deliveries[delivery] = None
                    self._undelivered.append(delivery)
                    return True
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                lease.outcome = fail(lease, error)
        lease.tracker.defer([lease])
        return False

    def _collect(self) -> None:
        """Queue the outcomes of ended deliveries for the next call to their store."""
        while self._ended:
            delivery = self._ended.popleft()
            lease, feed = delivery.lease, self._feeds[delivery.lease.job.queue]
            feed.poll_at = 0.0  # The task may have sent another, or kept its tenant at its limit.
            runtime = lease.runtime or math.inf
            most = feed.tracker.config.prefetch - 1 if runtime < SHORT_SECONDS else 0
            self._ahead = min(most, math.ceil(BATCH_SECONDS / runtime))
            if lease.outcome and lease.outcome.kind is OutcomeKind.RELEASE:
                feed.poll_at = time.monotonic() + POLL_SECONDS  # Let other workers go first.
            if delivery.expiry is None:
                feed.tracker.defer([lease])
                continue
            feed.tracker.drop(lease, "died")
            try:
                feed.queue.engine.expire([delivery.expiry])  # This enforces MAX_TIMEOUTS.
            except Exception as error:  # noqa: BLE001 - the lease expires by itself
                feed.tracker.outage.failed(error)

    def _release_unstarted(self) -> None:
        """Release the jobs that are stuck behind long tasks, or that Celery may have forgotten."""
        now, deliveries = time.monotonic(), list(self._deliveries.copy())
        for delivery in [one for one in deliveries if not one.is_parked][self._size :]:
            if now - delivery.lease.received_at > AHEAD_SECONDS:
                delivery.withdraw()
        for delivery in deliveries:
            since, job = delivery.interrupted_at, delivery.lease.job
            if since is None or delivery.lease.started_at or delivery.withdraw():
                continue
            if now - since > FORGOTTEN_SECONDS:
                # Until the worker reconnects, it doesn't hear that its pool has started a task.
                stored = self._feeds[job.queue].queue.engine.job(job.id)
                delivery.interrupted_at = None
                if stored is None or stored.delivery_count == job.delivery_count:
                    delivery.release()
