"""The jobs that a worker has leased, and their turns in its pool."""

from __future__ import annotations

import threading
import time
from collections import deque
from collections.abc import Callable
from itertools import islice
from typing import Any, Final, Protocol

from vtrr_django.contrib.celery.fair.delivery import Delivery
from vtrr_django.contrib.celery.pool import is_shutting_down
from vtrr_django.execution.leases import drain

AHEAD_SECONDS: Final = 1.0
"""A job that was leased ahead is released if the pool has no room for it by then."""


class Turn(Protocol):
    """A delivery, or a message from the broker that must not overtake any."""

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None: ...
    def start(self) -> bool: ...


class Slots:
    """Connects the feeder's thread to Celery's threads, without making either wait.

    Attributes:
        consumer: Celery's consumer while it is connected.
        size: How many tasks the pool can run at once.
        ahead: How many more jobs to lease for each of those.
        ended: Deliveries whose outcomes the feeder has not collected.
    """

    def __init__(self, wake_loop: Callable[[], object], wake_feeder: Callable[[], object]) -> None:
        self.consumer: Any = None
        self.size = 1
        self.ahead = 0
        self.ended: deque[Delivery] = deque()
        self.wake_loop, self.wake_feeder = wake_loop, wake_feeder
        self._all: dict[Delivery, None] = {}  # In the order of their leases.
        self._undelivered: deque[Turn] = deque()
        self._ready: deque[Turn] = deque()
        self._in_pool: set[Turn] = set()
        self._loop: int | None = None  # The thread that fills the pool, unless it is doing so.

    @property
    def is_stopped(self) -> bool:
        """Whether no task may start. A greenlet pool's consumer stops seconds after SIGTERM."""
        return self.consumer is None or is_shutting_down()

    # The feeder calls these methods.

    def wanted(self, prefetch_count: int) -> int:
        """Return how many jobs to lease. Parked jobs use no slot, up to Celery's prefetch count."""
        deliveries = self._all.copy()
        parked = sum(delivery.is_parked for delivery in deliveries)
        parked = min(parked, prefetch_count or parked)
        return self.size * (1 + self.ahead) + parked - len(deliveries)

    def add(self, delivery: Delivery) -> None:
        """Accept a leased job. Call :meth:`notify` afterwards."""
        self._all[delivery] = None
        self.enqueue(delivery)

    def enqueue(self, turn: Turn) -> None:
        """Make something wait for the pool, after the jobs that have been leased."""
        self._undelivered.append(turn)

    def notify(self) -> None:
        """Wake Celery's event loop if it has something to do."""
        if self._undelivered or (self._ready and len(self._in_pool) < self.size):
            self.wake_loop()

    def withdraw_stuck(self) -> None:
        """Release the jobs that wait behind long tasks, or for a worker that has stopped."""
        stopped, limit = self.is_stopped, time.monotonic() - AHEAD_SECONDS
        unparked = [delivery for delivery in self._all.copy() if not delivery.is_parked]
        for delivery in unparked if stopped else unparked[self.size :]:
            if stopped or delivery.lease.received_at < limit:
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

    def on_ready(self, delivery: Turn) -> None:
        """Start a task when the pool has room."""
        self._ready.append(delivery)
        self._fill_pool()

    def on_start(self) -> None:
        """Lease the next batch while the pool is busy, so that no task waits for the feeder."""
        if self.ahead and len(self._all) <= 2 * self.size:
            self.wake_feeder()

    def on_end(self, delivery: Delivery) -> None:
        """Save an outcome now if the pool has room, or else with the next batch."""
        self.ended.append(delivery)
        self._all.pop(delivery, None)
        self._in_pool.discard(delivery)
        if self._ready:
            self._fill_pool()
        if len(self._all) < self.size or not self.ahead:
            self.wake_feeder()

    def _fill_pool(self) -> None:
        if self._loop != threading.get_ident():
            self.wake_loop()
            return
        self._loop = None
        try:
            while self._ready and len(self._in_pool) < self.size and not self.is_stopped:
                self._in_pool.add(delivery := self._ready.popleft())
                if not delivery.start():
                    self._in_pool.discard(delivery)
        finally:
            self._loop = threading.get_ident()
