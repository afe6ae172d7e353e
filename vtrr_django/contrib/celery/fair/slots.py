"""The jobs that a worker has leased, and their turns in its pool."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter, defaultdict, deque
from collections.abc import Callable
from fractions import Fraction
from itertools import islice
from typing import Any, Final, Protocol

from vtrr_django.contrib.celery.fair.delivery import Delivery
from vtrr_django.contrib.celery.pool import is_shutting_down
from vtrr_django.execution.leases import drain

AHEAD_SECONDS: Final = 1.0
"""A job that was leased ahead is released if the pool has no room for it by then."""

IN_PREFETCH_SECONDS: Final = 0.3
"""The same for a job that waits behind others in its prefetch."""


class PoolEntry(Protocol):
    """A delivery, or a message from the broker that must not overtake any."""

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None: ...
    def start(self) -> bool: ...


class Slots:
    """Connects the feeder's thread to Celery's threads, without making either wait.

    Jobs that were leased ahead normally take any free place in the pool. If their queue counts the
    slots that tenants hold, each prefetch must stay in one.

    Attributes:
        consumer: Celery's consumer while it is connected.
        size: How many tasks the pool can run at once.
        ahead: How many more jobs to lease for each of those, by the queue's name.
        ended: Deliveries whose outcomes the feeder has not collected.
    """

    def __init__(self, wake_loop: Callable[[], object], wake_feeder: Callable[[], object]) -> None:
        self.consumer: Any = None
        self.size = 1
        self.ahead: Counter[str] = Counter()
        self.ended: deque[Delivery] = deque()
        self.wake_loop, self.wake_feeder = wake_loop, wake_feeder
        self._all: dict[Delivery, None] = {}  # In the order of their leases.
        self._undelivered: deque[PoolEntry] = deque()
        self._ready: deque[PoolEntry] = deque()
        self._in_pool: dict[object, PoolEntry] = {}  # By _slot_of().
        self._loop: int | None = None  # The thread that fills the pool, unless it is doing so.

    @property
    def is_stopped(self) -> bool:
        """Whether no task may start. A greenlet pool's consumer stops seconds after SIGTERM."""
        return self.consumer is None or is_shutting_down()

    @property
    def is_running_low(self) -> bool:
        """Whether at most one job is waiting for each place in the pool."""
        return len(self._all) <= 2 * self.size

    # The feeder calls these methods.

    def held(self, prefetch_count: int) -> defaultdict[str, Fraction]:
        """Return how many slots each queue's leased jobs fill, including the jobs leased ahead.

        A prefetch is full until it ends, and a large job counts more. Parked jobs use no slot, up
        to Celery's prefetch count.
        """
        jobs, prefetches = Counter[str](), {}
        parking = prefetch_count or math.inf
        for delivery in self._all.copy():
            name, is_parked = delivery.lease.job.queue, delivery.is_parked
            if delivery.lease.prefetch is None or is_parked:
                jobs[name] += 1 + int(self.ahead[name] * delivery.fullness)
            else:
                prefetches[delivery.lease.prefetch] = name
            if is_parked and parking:
                jobs[name] -= 1
                parking -= 1
        # Until its outcomes are collected, the store would count a prefetch against its tenant.
        for delivery in self.ended.copy():
            if delivery.lease.prefetch is not None:
                prefetches[delivery.lease.prefetch] = delivery.lease.job.queue
        for name in prefetches.values():
            jobs[name] += 1 + self.ahead[name]
        slots = {name: Fraction(count, 1 + self.ahead[name]) for name, count in jobs.items()}
        return defaultdict(Fraction, slots)

    @property
    def is_empty(self) -> bool:
        """Whether every leased job has ended, and its outcome has been collected."""
        return not (self._all or self.ended)

    def parked(self) -> list[Delivery]:
        """Return the leased jobs that Celery is keeping back."""
        return [delivery for delivery in self._all.copy() if delivery.is_parked]

    def add(self, delivery: Delivery) -> None:
        """Accept a leased job. Call :meth:`notify` afterwards."""
        self._all[delivery] = None
        self.enqueue(delivery)

    def enqueue(self, turn: PoolEntry) -> None:
        """Make something wait for the pool, after the jobs that have been leased."""
        self._undelivered.append(turn)

    def notify(self) -> None:
        """Wake Celery's event loop if it has something to do."""
        if self._undelivered or (self._ready and len(self._in_pool) < self.size):
            self.wake_loop()

    def withdraw_stuck(self) -> None:
        """Release the jobs that wait behind long tasks, or for a worker that has stopped."""
        stopped, now = self.is_stopped, time.monotonic()
        slots: set[object] = set()
        for delivery in self._all.copy():
            if delivery.is_parked:
                continue
            slot, age = _slot_of(delivery), now - delivery.lease.received_at
            is_behind = slot in slots and age > IN_PREFETCH_SECONDS
            slots.add(slot)
            if stopped or is_behind or (len(slots) > self.size and age > AHEAD_SECONDS):
                delivery.withdraw()

    def release_all(self) -> None:
        """Release every job that has no outcome, after the pool has stopped."""
        for delivery in self._all.copy():
            delivery.release()

    # Celery's threads call these methods.

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None:
        """Pass leased jobs to Celery. The solo pool runs them here, so later ones must wait."""
        self._loop = threading.get_ident()
        self._fill_pool()
        for delivery in islice(drain(self._undelivered), len(self._undelivered)):
            delivery.deliver(consumer, handler)

    def interrupt(self) -> None:
        """Stop starting tasks, because the worker has lost its broker or is shutting down."""
        self.consumer = None
        for delivery in self._all.copy():
            delivery.interrupt()

    def on_ready(self, delivery: PoolEntry) -> None:
        """Start a task when the pool has room."""
        self._ready.append(delivery)
        self._fill_pool()

    def on_start(self, delivery: Delivery) -> None:
        """Lease the next prefetch while the pool is busy, so that no task waits for the feeder."""
        if self.ahead[delivery.lease.job.queue] and self.is_running_low:
            self.wake_feeder()

    def on_end(self, delivery: Delivery) -> None:
        """Save an outcome now if the pool has room, or else with the next prefetch."""
        self.ended.append(delivery)
        self._all.pop(delivery, None)
        if self._in_pool.get(slot := _slot_of(delivery)) is delivery:
            del self._in_pool[slot]
        if self._ready:
            self._fill_pool()
        ends_prefetch = slot is not delivery and slot not in self._in_pool
        if len(self._all) < self.size or ends_prefetch or not self.ahead[delivery.lease.job.queue]:
            self.wake_feeder()

    def _fill_pool(self) -> None:
        if self._loop != threading.get_ident():
            self.wake_loop()
            return
        self._loop = None
        try:
            while self._ready and len(self._in_pool) < self.size and not self.is_stopped:
                turn = next(
                    (one for one in self._ready if _slot_of(one) not in self._in_pool), None
                )
                if turn is None:
                    break
                self._ready.remove(turn)
                self._in_pool[_slot_of(turn)] = turn
                if not turn.start():
                    self._in_pool.pop(_slot_of(turn), None)
        finally:
            self._loop = threading.get_ident()


def _slot_of(turn: PoolEntry) -> object:
    """Return a key that a prefetch's jobs share, so that they run one at a time."""
    return (turn.lease.prefetch or turn) if isinstance(turn, Delivery) else turn
