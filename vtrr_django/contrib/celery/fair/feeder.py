"""The thread in a worker's main process that leases held messages and saves their outcomes."""

from __future__ import annotations

import math
import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from fractions import Fraction
from functools import partial
from typing import Any, Final

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.delivery import Delivery
from vtrr_django.contrib.celery.fair.feeds import (
    POLL_SECONDS,
    Feed,
    consumed_queues,
    skip_idle,
    start_threads,
)
from vtrr_django.contrib.celery.fair.leftovers import Leftovers
from vtrr_django.contrib.celery.fair.message import HeldMessage
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.order import QueueOrder
from vtrr_django.contrib.celery.fair.slots import Slots
from vtrr_django.contrib.celery.fair.way_back import forward
from vtrr_django.contrib.celery.gate import gate
from vtrr_django.contrib.celery.pool import has_processes
from vtrr_django.domain.job import CELERY_MESSAGE, UNKNOWN_TASK, Cause, Outcome, OutcomeKind
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.leases import Lease, drain
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import fail, postpone
from vtrr_django.execution.store_threads import StoreThreads
from vtrr_django.execution.suspects import DRAIN_SECONDS
from vtrr_django.execution.threads import BackgroundThread
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.worker.queue_shares import level

PREFETCH_SECONDS: Final = 0.1
"""About this much work is leased ahead, so that short tasks don't wait for the store."""

SHORT_SECONDS: Final = 0.25
"""Nothing is leased ahead of tasks that take longer."""

REFILL_SECONDS: Final = 0.025
"""For this long after a call, the next one waits until the jobs that were leased ahead run low."""

MAINTENANCE_SECONDS: Final = 5.0
"""How long a process that is exiting waits for the maintenance steps that are running."""


class Feeder(BackgroundThread):
    """Leases about as many jobs as the pool can run, so that a new tenant waits for few."""

    def __init__(self, fair: FairOptions, wake_loop: Callable[[], object]) -> None:
        super().__init__("vtrr-feeder", DjangoHooks(), new_worker_id())
        self.slots = Slots(wake_loop, self.wake)
        self.order: QueueOrder | None = None
        self._fair = fair
        self._room = Fraction()  # The pool's free slots. A short job fills a part of one.
        self._held: defaultdict[str, Fraction] = defaultdict(Fraction)
        self._prefetch_count = 0
        self._has_processes = False
        self._suspect: Delivery | None = None
        self._feeds: dict[str, Feed] = {}
        self._idle: list[Feed] = []  # The feeds that this tick has found empty.
        self._leftovers = Leftovers(fair, self.hooks)
        self._threads: list[StoreThreads] = []

    def tick(self) -> float:
        consumer, order, was_closed = self.slots.consumer, self.order, gate.is_closed
        self.slots.withdraw_stuck()
        self._withdraw_paused()
        self._collect()
        self._room = Fraction()
        consumed = self._consumed(consumer)
        if consumed and not (was_closed or self.slots.is_stopped):
            self._has_processes = has_processes(consumer.pool)
            self.slots.size = internals.pool_size(consumer)
            for feed in self._feeds.values():
                feed.tracker.slots = self.slots.size if feed in consumed.values() else 0
            if order is not None and len(consumed_queues(consumer)) > 1:
                # An earlier queue's new task waits for no more than Celery would have prefetched.
                most = (consumer.prefetch_multiplier or math.inf) - 1
                for name, ahead in self.slots.ahead.items():
                    self.slots.ahead[name] = int(min(ahead, most))
            self._prefetch_count = consumer.initial_prefetch_count
            self._held = self.slots.held(self._prefetch_count)
            self._room = max(Fraction(), self.slots.size - sum(self._held.values(), Fraction()))
        now = time.monotonic()
        self._idle = self._skip_idle(list(consumed.values())) if self._room else []
        turns = consumed.values() if order is None else order.serve(consumed, self)
        self._level([feed for feed in turns if feed.is_busy], now)
        if order is not None or not self._has_just_refilled(now):
            self._take_turns([one for one in turns if max(one.poll_at, one.paused_until) <= now])
        self._start_suspect()
        self.slots.notify()
        if was_closed and not gate.is_closed:
            return now
        due = [feed.paused_until for feed in self._feeds.values() if feed.tracker.has_pending]
        for feed in consumed.values() if self._room else ():
            if feed in turns or feed.poll_at > now:  # The others wait for an earlier queue.
                due.append(max(feed.poll_at, feed.paused_until))
        if not self.slots.is_stopped:
            due.append(self._leftovers.forward(consumed_queues(consumer)))
        return min([now + POLL_SECONDS, *due])

    def _has_just_refilled(self, now: float) -> bool:
        """Return whether a call would only replace the few tasks that ended during the last one."""
        if self._room >= 1 or self.slots.is_running_low:
            return False
        return any(now < feed.called_at + REFILL_SECONDS for feed in self._feeds.values())

    def _withdraw_paused(self) -> None:
        """Release the jobs that wait for Celery's rate limit, if their task has been paused."""
        for delivery in self.slots.parked():
            if _outcomes_if_paused([delivery.lease]):
                delivery.withdraw()

    def _skip_idle(self, feeds: list[Feed]) -> list[Feed]:
        stores = ([one for one in feeds if one.tracker in own.trackers] for own in self._threads)
        return [feed for store in stores for feed in skip_idle(store)]

    def _level(self, busy: list[Feed], now: float) -> None:
        level((feed.share for feed in self._feeds.values()), (feed.share for feed in busy))
        for feed in self._feeds.values():
            if all(other is feed for other in busy):
                feed.alone_at = now

    def _take_turns(self, due: list[Feed]) -> None:
        """Divide the pool's room between these feeds, and save the outcomes of all."""
        for feed in sorted(self._feeds.values(), key=partial(_rank, self._held)):
            part = Fraction()
            if feed in due:
                part = self._part_of(feed, due)
                due.remove(feed)
            if part or (feed.tracker.has_pending and feed.paused_until <= time.monotonic()):
                self._lease(feed, part)
            while feed.unsaved and not feed.tracker.has_pending:  # A crash would lose the outcome.
                gate.leave(feed.unsaved.pop())

    def _part_of(self, feed: Feed, due: list[Feed]) -> Fraction:
        """Return how many of the pool's free slots ``feed`` gets if it shares them with ``due``."""
        if len(due) == 1:
            return self._room
        held, room = self._held.copy(), self._room
        while room:
            name = min(due, key=partial(_rank, held)).queue.name
            part = min(room, 1 - held[name] % 1)
            held[name] += part
            room -= part
        return held[feed.queue.name] - self._held[feed.queue.name]

    def _lease(self, feed: Feed, slots: Fraction) -> None:
        size = 1 + self.slots.ahead[feed.queue.name]
        self._fill(feed.call(math.ceil(slots * size), size))

    def _fill(self, leases: list[Lease]) -> None:
        """Accept jobs, and subtract the slots that they fill from the pool's room."""
        if not leases:
            return
        name = leases[0].job.queue
        before = self.slots.held(self._prefetch_count)[name]
        paused = _outcomes_if_paused(leases)
        for lease in leases:
            if outcome := paused.get(lease.job.token):
                lease.outcome = outcome
                lease.tracker.defer([lease])
            else:
                self._accept(lease)
        self._held = self.slots.held(self._prefetch_count)
        self._room = max(Fraction(), self._room - (self._held[name] - before))

    def empty(self, feed: Feed) -> bool:
        """Give a feed all of the pool's room. Return whether it has no more jobs to offer."""
        if feed.paused_until > time.monotonic() or (feed in self._idle and feed.poll_at):
            return True
        if not self._room:
            return False
        self._lease(feed, self._room)
        if not feed.poll_at and self._room:
            self.wake()
        return bool(feed.poll_at)

    def empty_of(self, feed: Feed, is_urgent: Callable[[Feed], bool]) -> bool:
        """Like :meth:`empty`, but release the first job that is not urgent, and stop there."""
        while self._room:
            if feed.paused_until > time.monotonic() or not (leases := feed.call(1)):
                return True
            if not is_urgent(feed):
                leases[0].outcome = leases[0].release_outcome()
                feed.tracker.defer(leases)
                return True
            self._fill(leases)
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
            # A maintenance thread may have taken statistics that it has not saved yet.
            deadline = time.monotonic() + MAINTENANCE_SECONDS
            for threads in self._threads:
                threads.maintenance.join(max(0.0, deadline - time.monotonic()))
                threads.maintenance.run_now("archive", "measure")

    def _consumed(self, consumer: Any) -> dict[str, Feed]:
        """Return the feeds of the Celery queues that the worker consumes, which can change."""
        names = consumed_queues(consumer)
        queues = {name: queue for name, queue in self._fair.queues().items() if name in names}
        stores: dict[object, list[Feed]] = {}
        for queue in queues.values():
            if queue.name not in self._feeds:
                store = queue.config.stores
                stores.setdefault(store, []).append(Feed(queue, self, self._fair))
        for feeds in stores.values():
            for feed in feeds:
                feed.tracker.slots = internals.pool_size(consumer)
            self._threads.append(start_threads(feeds, self.wake))
            self._feeds |= {feed.queue.name: feed for feed in feeds}
        return {name: self._feeds[queue.name] for name, queue in queues.items()}

    def _accept(self, lease: Lease) -> None:
        """Add a leased job to those waiting for the pool, or else fail, forward or postpone it."""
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
                    return
            except (AttributeError, KeyError, TypeError, ValueError) as error:
                lease.outcome = fail(lease, error)
        lease.tracker.defer([lease])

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
        if has_waited or self.slots.is_empty:
            self._suspect = None
            self.slots.add(suspect)

    def _collect(self) -> None:
        """Queue the outcomes of ended deliveries for the next call to their store."""
        for delivery in drain(self.slots.ended):
            lease, feed = delivery.lease, self._feeds[delivery.lease.job.queue]
            feed.poll_at = 0.0  # The task may have sent another, or kept its tenant at its limit.
            feed.share.lead += min(lease.runtime or 0.0, time.monotonic() - feed.alone_at)
            runtime = lease.runtime or math.inf
            most = feed.tracker.config.prefetch - 1 if runtime < SHORT_SECONDS else 0
            self.slots.ahead[feed.queue.name] = min(most, math.ceil(PREFETCH_SECONDS / runtime))
            if lease.outcome and lease.outcome.kind is OutcomeKind.RELEASE:
                feed.poll_at = time.monotonic() + POLL_SECONDS  # Let other workers go first.
            feed.tracker.defer([lease])
            feed.unsaved.append(delivery.slot)


def _outcomes_if_paused(leases: Sequence[Lease]) -> Mapping[str, Outcome]:
    """Return outcomes for those of one queue's jobs whose tasks are paused, by lease token."""
    source, jobs = leases[0].tracker.source, [lease.job for lease in leases]
    return source.set_aside(jobs) if any(map(source.may_be_paused, jobs)) else {}


def _rank(held: defaultdict[str, Fraction], feed: Feed) -> tuple[int, float, float]:
    return feed.share.rank(math.floor(held[feed.queue.name]))
