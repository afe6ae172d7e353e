"""The thread in a worker's main process that leases held messages and saves their outcomes."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Collection
from typing import Any, Final

from django.db import connections

from vtrr_django.connections import DjangoHooks
from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.delivery import Delivery
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.slots import Slots
from vtrr_django.contrib.celery.fair.threads import start_guarded
from vtrr_django.contrib.celery.fair.way_back import forward
from vtrr_django.contrib.celery.gate import Slot, gate
from vtrr_django.contrib.celery.lease_renewer import LeaseRenewer
from vtrr_django.domain.job import CELERY_MESSAGE, UNKNOWN_TASK, OutcomeKind, Renewal
from vtrr_django.domain.waits import Wait
from vtrr_django.execution.leases import Lease, LeaseTracker, drain
from vtrr_django.execution.listening import ListenerThread
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.run import fail, postpone
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.maintenance import MaintenanceThread
from vtrr_django.queues.queue import MAX_PER_LEASE, Queue

POLL_SECONDS: Final = 0.25

MIN_WAIT_SECONDS: Final = 0.01
"""The shortest pause after a rate limit has held jobs back."""

BATCH_SECONDS: Final = 0.1
"""About this much work is leased ahead, so that short tasks don't wait for the store."""

SHORT_SECONDS: Final = 0.25
"""Nothing is leased ahead of tasks that take longer."""


class _Feed:
    """A queue that the worker consumes, and the threads that every worker needs for it."""

    def __init__(self, queue: Queue, feeder: Feeder, fair: FairOptions) -> None:
        self.queue = queue
        self.tracker = tracker = LeaseTracker(queue, feeder.worker_id, feeder.hooks)
        self.poll_at = self.paused_until = self.called_at = self.served_at = 0.0
        self.unsaved: list[Slot] = []
        self._feeder, self._fair = feeder, fair
        tracker.on_wait = self._on_wait
        tracker.grants_grace = True
        maintenance = MaintenanceThread(tracker)
        self.steps = maintenance.add_queue(tracker, queue.reclaim)
        self.threads: list[BackgroundThread | ListenerThread] = []
        alias = queue.engine.transaction_alias
        # A SQLite listener would keep its connection open while the worker forks.
        if alias is None or connections[alias].vendor != "sqlite":
            self.threads.append(ListenerThread([queue], self._on_jobs))
            self.threads[0].start()
        for thread in (maintenance, LeaseRenewer(tracker, self._refund_starts)):
            self.threads.append(thread)
            start_guarded(thread)

    def _refund_starts(self, leases: Collection[Lease]) -> None:
        """Keep a shutdown from using up the starts of tasks that may run again."""
        renewals = [
            Renewal(job_id=job.id, token=job.token, runtime=0, delivery_count=job.delivery_count)
            for job in (lease.job for lease in leases)
            if job.timeouts and self._fair.may_repeat(job.task_name)
        ]
        if renewals:
            self.queue.renew_many(renewals)

    def _on_jobs(self, names: Collection[str]) -> None:
        self.poll_at = 0.0
        self._feeder.wake()

    def _on_wait(self, wait: Wait) -> None:
        self.poll_at = min(self.poll_at, time.monotonic() + max(wait.seconds, MIN_WAIT_SECONDS))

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
    """Leases about as many jobs as the pool can run, so that a new tenant waits for few."""

    def __init__(self, fair: FairOptions, wake_loop: Callable[[], object]) -> None:
        super().__init__("vtrr-feeder", DjangoHooks(), new_worker_id())
        self.slots = Slots(wake_loop, self.wake)
        self._fair = fair
        self._feeds: dict[str, _Feed] = {}

    def tick(self) -> float:
        consumer = self.slots.consumer
        self.slots.withdraw_stuck()
        self._collect()
        was_closed = gate.is_closed
        wanted, consumed = 0, self._consumed(consumer)
        if consumed and not gate.is_closed:
            self.slots.size = internals.pool_size(consumer)
            wanted = self.slots.wanted(consumer.initial_prefetch_count)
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
        for feed in feeds:
            while feed.unsaved and not feed.tracker.has_pending:  # A crash would lose the outcome.
                gate.leave(feed.unsaved.pop())
                if was_closed:
                    self.wake()  # The gate may have opened.
        self.slots.notify()
        for feed in feeds:
            if feed.tracker.has_pending or (wanted > 0 and feed in consumed and not feed.poll_at):
                return max(now, feed.paused_until)
        polls = [max(feed.poll_at, feed.paused_until) for feed in consumed if wanted > 0]
        return min([now + POLL_SECONDS, *polls])

    def finalize(self) -> None:
        with self.guard:
            self.slots.release_all()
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
                    self._feeds[queue.name] = _Feed(queue, self, self._fair)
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
                if failure := message.failure_if_started(job, self._fair.max_starts(job)):
                    logger.error(
                        "Job %s failed: %s", label(job), failure.reason, extra=lease.log_extra
                    )
                    lease.outcome = failure
                elif self._fair.needs_broker(job.task_name):  # Its sender didn't know the task.
                    lease.outcome = forward(lease, message, self._fair.app)
                else:
                    self.slots.add(Delivery(lease, message, self._fair, self.slots))
                    return True
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                lease.outcome = fail(lease, error)
        lease.tracker.defer([lease])
        return False

    def _collect(self) -> None:
        """Queue the outcomes of ended deliveries for the next call to their store."""
        for delivery in drain(self.slots.ended):
            lease, feed = delivery.lease, self._feeds[delivery.lease.job.queue]
            feed.poll_at = 0.0  # The task may have sent another, or kept its tenant at its limit.
            runtime = lease.runtime or math.inf
            most = feed.tracker.config.prefetch - 1 if runtime < SHORT_SECONDS else 0
            self.slots.ahead = min(most, math.ceil(BATCH_SECONDS / runtime))
            if lease.outcome and lease.outcome.kind is OutcomeKind.RELEASE:
                feed.poll_at = time.monotonic() + POLL_SECONDS  # Let other workers go first.
            feed.tracker.defer([lease])
            feed.unsaved.append(delivery.slot)
