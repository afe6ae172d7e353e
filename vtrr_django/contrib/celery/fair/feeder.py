"""The thread in a worker's main process that leases held messages and saves their outcomes."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from typing import Any, Final

from vtrr_django.connections import DjangoHooks
from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.delivery import Delivery
from vtrr_django.contrib.celery.fair.feeds import POLL_SECONDS, Feed, consumed_queues, start_threads
from vtrr_django.contrib.celery.fair.leftovers import Leftovers
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.order import QueueOrder
from vtrr_django.contrib.celery.fair.slots import Slots
from vtrr_django.contrib.celery.fair.way_back import forward
from vtrr_django.contrib.celery.gate import gate
from vtrr_django.contrib.celery.pool import has_processes
from vtrr_django.domain.job import CELERY_MESSAGE, UNKNOWN_TASK, Cause, OutcomeKind
from vtrr_django.domain.leasing.suspects import DRAIN_SECONDS
from vtrr_django.execution.leases import Lease, drain
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.run import fail, postpone
from vtrr_django.execution.store_threads import StoreThreads
from vtrr_django.execution.threads import BackgroundThread
from vtrr_django.execution.worker_id import new_worker_id

PREFETCH_SECONDS: Final = 0.1
"""About this much work is leased ahead, so that short tasks don't wait for the store."""

SHORT_SECONDS: Final = 0.25
"""Nothing is leased ahead of tasks that take longer."""


class Feeder(BackgroundThread):
    """Leases about as many jobs as the pool can run, so that a new tenant waits for few."""

    def __init__(self, fair: FairOptions, wake_loop: Callable[[], object]) -> None:
        super().__init__("vtrr-feeder", DjangoHooks(), new_worker_id())
        self.slots = Slots(wake_loop, self.wake)
        self.order: QueueOrder | None = None
        self._fair = fair
        self._wanted = 0
        self._has_processes = False
        self._suspect: Delivery | None = None
        self._feeds: dict[str, Feed] = {}
        self._leftovers = Leftovers(fair, self.hooks)
        self._threads: list[StoreThreads] = []

    def tick(self) -> float:
        consumer, order, was_closed = self.slots.consumer, self.order, gate.is_closed
        self.slots.withdraw_stuck()
        self._collect()
        self._wanted, consumed = 0, self._consumed(consumer)
        if consumed and not (was_closed or self.slots.is_stopped):
            self._has_processes = has_processes(consumer.pool)
            self.slots.size = internals.pool_size(consumer)
            for feed in self._feeds.values():
                feed.tracker.slots = self.slots.size if feed in consumed.values() else 0
            if order is not None and len(consumed_queues(consumer)) > 1:
                # An earlier queue's new task waits for no more than Celery would have prefetched.
                most = (consumer.prefetch_multiplier or self.slots.ahead + 1) - 1
                self.slots.ahead = min(self.slots.ahead, most)
            self._wanted = self.slots.wanted(consumer.initial_prefetch_count)
        now = time.monotonic()
        turns = consumed.values() if order is None else order.serve(consumed, self)
        self._take_turns([feed for feed in turns if max(feed.poll_at, feed.paused_until) <= now])
        self._start_suspect()
        self.slots.notify()
        if was_closed and not gate.is_closed:
            return now
        due = [feed.paused_until for feed in self._feeds.values() if feed.tracker.has_pending]
        for feed in consumed.values() if self._wanted > 0 else ():
            if feed in turns or feed.poll_at > now:  # The others wait for an earlier queue.
                due.append(max(feed.poll_at, feed.paused_until))
        if not self.slots.is_stopped:
            due.append(self._leftovers.forward(consumed_queues(consumer)))
        return min([now + POLL_SECONDS, *due])

    def _take_turns(self, due: list[Feed]) -> None:
        """Divide the pool's room between these feeds, and save the outcomes of all."""
        for feed in sorted(self._feeds.values(), key=lambda feed: feed.served_at):
            count = 0
            if feed in due:
                count = max(0, math.ceil(self._wanted / len(due)))
                due.remove(feed)
            if count or (feed.tracker.has_pending and feed.paused_until <= time.monotonic()):
                self._lease(feed, count)
            while feed.unsaved and not feed.tracker.has_pending:  # A crash would lose the outcome.
                gate.leave(feed.unsaved.pop())

    def _lease(self, feed: Feed, count: int) -> None:
        before = self.slots.load()
        for lease in feed.call(count, 1 + self.slots.ahead):
            self._accept(lease)
        self._wanted -= self.slots.load() - before

    def empty(self, feed: Feed) -> bool:
        """Give a feed all of the pool's room. Return whether it has no more jobs to offer."""
        if feed.paused_until > time.monotonic():
            return True
        if self._wanted <= 0:
            return False
        self._lease(feed, self._wanted)
        if not feed.poll_at and self._wanted > 0:
            self.wake()
        return bool(feed.poll_at)

    def empty_of(self, feed: Feed, is_urgent: Callable[[Feed], bool]) -> bool:
        """Do the same while a feed's next job is urgent, which only leasing it can show."""
        while self._wanted > 0:
            if feed.paused_until > time.monotonic() or not (leases := feed.call(1)):
                return True
            if not is_urgent(feed):
                leases[0].outcome = leases[0].release_outcome()
                feed.tracker.defer(leases)
                return True
            self._wanted -= self._accept(leases[0])
        return False

    def finalize(self) -> None:
        with self.guard:
            self.slots.release_all()
            self._collect()
            for threads in self._threads:
                threads.stop()
            for feed in self._feeds.values():
                try:
                    feed.tracker.release_all()
                except Exception as error:  # noqa: BLE001 - the leases expire instead
                    feed.tracker.outage.failed(error)
            for threads in self._threads:
                threads.maintenance.run_now("archive", "measure")

    def _consumed(self, consumer: Any) -> dict[str, Feed]:
        """Return the feeds of the Celery queues that the worker consumes, which can change."""
        names = consumed_queues(consumer)
        queues = {name: queue for name, queue in self._fair.queues().items() if name in names}
        stores: dict[object, list[Feed]] = {}
        for queue in queues.values():
            if queue.name not in self._feeds:
                store = queue.config.place, queue.config.database
                stores.setdefault(store, []).append(Feed(queue, self, self._fair))
        for feeds in stores.values():
            for feed in feeds:
                feed.tracker.slots = internals.pool_size(consumer)
            self._threads.append(start_threads(feeds, self.wake))
            self._feeds |= {feed.queue.name: feed for feed in feeds}
        return {name: self._feeds[queue.name] for name, queue in queues.items()}

    def _accept(self, lease: Lease) -> bool:
        """Make a job wait for the pool, or else give it an outcome and return False."""
        job = lease.job
        if job.options is None or CELERY_MESSAGE not in job.options:
            problem = "Job %s was postponed. Queue %s uses make_fair() and cannot run other jobs."
            logger.error(problem, label(job), job.queue, extra=lease.log_extra)
            lease.outcome = postpone(lease, UNKNOWN_TASK, Cause.UNKNOWN_TASK)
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
                elif self._add(lease, message):
                    return True
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                lease.outcome = fail(lease, error)
        lease.tracker.defer([lease])
        return False

    def _add(self, lease: Lease, message: HeldMessage) -> bool:
        """Hold a prefork pool's suspect back, because a container's processes are killed together.

        Other pools apply the gate in the task's own thread.
        """
        delivery = Delivery(lease, message, self._fair, self.slots)
        if not (
            self._has_processes and self._fair.is_suspect(lease.job, message.starts(lease.job))
        ):
            self.slots.add(delivery)
        elif gate.claim(delivery.slot, lease):
            self._suspect = delivery
        else:
            return False
        return True

    def _start_suspect(self) -> None:
        """Pass the suspect to the pool once the other tasks have ended and are saved."""
        if (suspect := self._suspect) is None:
            return
        has_waited = time.monotonic() > suspect.lease.received_at + DRAIN_SECONDS
        if has_waited or not (self.slots.load() or self.slots.ended):
            self._suspect = None
            self.slots.add(suspect)

    def _collect(self) -> None:
        """Queue the outcomes of ended deliveries for the next call to their store."""
        for delivery in drain(self.slots.ended):
            lease, feed = delivery.lease, self._feeds[delivery.lease.job.queue]
            feed.poll_at = 0.0  # The task may have sent another, or kept its tenant at its limit.
            runtime = lease.runtime or math.inf
            most = feed.tracker.config.prefetch - 1 if runtime < SHORT_SECONDS else 0
            self.slots.ahead = min(most, math.ceil(PREFETCH_SECONDS / runtime))
            if lease.outcome and lease.outcome.kind is OutcomeKind.RELEASE:
                feed.poll_at = time.monotonic() + POLL_SECONDS  # Let other workers go first.
            feed.tracker.defer([lease])
            feed.unsaved.append(delivery.slot)
