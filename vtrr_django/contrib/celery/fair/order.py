"""Keep the order of queues that a Redis broker's ``queue_order_strategy`` asks for.

The broker only orders its own messages. So the feeder leases from a queue only if the earlier ones
are empty, and a message from a later queue waits here until the feeder has seen the same.
"""

from __future__ import annotations

import threading
import time
from collections import defaultdict, deque
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final, Protocol

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.broker import count_messages, logger
from vtrr_django.contrib.celery.fair.feeds import Feed, consumed_queues
from vtrr_django.contrib.celery.fair.options import FairOptions
from vtrr_django.contrib.celery.fair.slots import Slots

HOLD_SECONDS: Final = 2.0
"""A message that waits longer goes back to the broker, for other workers and to free its place."""

URGENT_SECONDS: Final = 1.0
"""How often later queues are checked for tasks that have a better priority than the default."""


class PoolFiller(Protocol):
    """The feeder. Its methods fill the pool's room, and return whether a feed has no more jobs."""

    def empty(self, feed: Feed) -> bool: ...
    def empty_of(self, feed: Feed, is_urgent: Callable[[Feed], bool]) -> bool: ...


@dataclass(eq=False)
class _BrokerRequest:
    """A request from the broker, which starts after the jobs that were leased before its turn."""

    order: QueueOrder
    request: Any
    to_pool: Callable[[Any], object]
    received_at: float = field(default_factory=time.monotonic)
    gone: threading.Event = field(default_factory=threading.Event)

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None:
        self.order.slots.on_ready(self)

    def start(self) -> bool:
        if self.order.is_connected:  # Otherwise, the broker delivers it again.
            self.to_pool(self.request)
        self.gone.set()
        return False


@dataclass(eq=False)
class _AfterReading:
    """Calls a function once Celery's loop has read what the broker has sent so far."""

    callback: Callable[[], object]

    def deliver(self, consumer: Any, handler: Callable[[Any], object]) -> None:
        if consumer.hub is None:
            self.callback()
        else:
            consumer.hub.call_soon(self.callback)

    def start(self) -> bool:
        return False


def has_strict_order(consumer: Any) -> bool:
    """Return whether a worker's broker empties each queue before it turns to the next."""
    channel = consumer.task_consumer.channel
    return internals.is_redis_channel(channel) and (
        channel.queue_order_strategy in ("priority", "sorted")
    )


class QueueOrder:
    """The order of a worker's queues, for as long as one connection to the broker lasts."""

    def __init__(self, fair: FairOptions, consumer: Any, slots: Slots) -> None:
        self.slots = slots
        self.is_connected = True
        self._fair, self._consumer = fair, consumer
        self._channel = consumer.task_consumer.channel
        self._usual_priority = self._step(fair.app.conf.task_default_priority)
        self._behind: Sequence[str] = ()
        self._urgent_at = 0.0
        self._held: defaultdict[str, deque[_BrokerRequest]] = defaultdict(deque)
        self._flowing: set[str] = set()
        self._skipped: set[str] = set()
        internals.skip_queues(self._channel, self._skipped)

    def hold(self, to_pool: Callable[[Any], object], request: Any) -> bool:
        """Keep a request from the broker and return True, if a fair queue precedes its own."""
        route, names = request.delivery_info, self._names()
        name = self._fair.destination(route["exchange"], route["routing_key"])
        self._flowing.add(name)
        if name not in names or self._fair.queues().keys().isdisjoint(names[: names.index(name)]):
            return False
        if self._step(route.get("priority")) < self._usual_priority:
            return False
        self._held[name].append(message := _BrokerRequest(self, request, to_pool))
        if self._consumer.hub is None:
            # A greenlet pool must get one at a time. Its loop sleeps for seconds once it has filled
            # its prefetch count, and a burst of acknowledgements exhausts its Redis connections.
            self.slots.wake_feeder()
            message.gone.wait(0 if self.slots.is_stopped else 2 * HOLD_SECONDS)
        return True

    def serve(self, feeds: Mapping[str, Feed], leaser: PoolFiller) -> list[Feed]:
        """Take work from the queues in order. Return the feeds that should take turns instead."""
        try:
            if self._usual_priority and self._urgent_at <= time.monotonic():
                self._serve_urgent(feeds, leaser)
            return self._serve_in_order(feeds, leaser)
        except self._consumer.connection_errors + self._consumer.channel_errors as error:
            logger.warning("Could not keep the order of the broker's queues: %r", error)
            return list(feeds.values())

    def _serve_in_order(self, feeds: Mapping[str, Feed], leaser: PoolFiller) -> list[Feed]:
        began, names = time.monotonic(), deque(self._names())
        turns: list[Feed] = []
        for name in set(self._held) - set(names):  # The worker has stopped consuming it.
            self._admit(name, began)
        while names:
            self._admit(name := names.popleft(), began)
            feed = feeds.get(name)
            # In Celery, tasks with a worse priority don't keep later queues waiting.
            if feed is not None and (turns or self._step_of(feed) > self._usual_priority):
                turns.append(feed)
            elif (feed is not None and not leaser.empty(feed)) or (
                not feeds.keys().isdisjoint(names) and self._has_messages(name)
            ):
                break
        # Urgent tasks overtake the queue at which this has stopped, unless its own are urgent too.
        self._behind = () if names and feed is not None and self._is_urgent(feed) else names
        for name in names:
            self._return_stale(name, began - HOLD_SECONDS)
        return turns

    def _serve_urgent(self, feeds: Mapping[str, Feed], leaser: PoolFiller) -> None:
        for name in self._behind:
            if name in self._skipped and self._count(name, self._usual_priority - 1):
                self._skipped.discard(name)
            if name in feeds and not leaser.empty_of(feeds[name], self._is_urgent):
                return
        self._urgent_at = time.monotonic() + URGENT_SECONDS

    def _step(self, priority: int | None) -> int:
        """Return the one of the broker's ``priority_steps`` that applies. The lowest runs first."""
        return int(self._channel.priority(max(0, int(priority or 0))))

    def _step_of(self, feed: Feed) -> int:
        return self._usual_priority if feed.priority is None else self._step(-feed.priority)

    def _is_urgent(self, feed: Feed) -> bool:
        return self._step_of(feed) < self._usual_priority

    def _names(self) -> list[str]:
        names = consumed_queues(self._consumer)
        return sorted(names) if self._channel.queue_order_strategy == "sorted" else names

    def _admit(self, name: str, before: float) -> None:
        self._skipped.discard(name)
        held = self._held[name]
        while held and held[0].received_at < before:
            self.slots.enqueue(held.popleft())

    def _has_messages(self, name: str) -> bool:
        if self._count(name, self._usual_priority):
            self._flowing.add(name)
            return True
        if name in self._flowing:  # Its last message may be on its way here.
            self.slots.enqueue(_AfterReading(partial(self._on_drained, name)))
            return True
        return bool(self._held[name])

    def _count(self, name: str, worst_priority: int) -> int:
        steps = [step for step in self._channel.priority_steps if step <= worst_priority]
        lists = [internals.priority_list(self._channel, name, step) for step in steps]
        return count_messages(self._channel, lists) if lists else 0

    def _on_drained(self, name: str) -> None:
        self._flowing.discard(name)
        self.slots.wake_feeder()

    def _return_stale(self, name: str, before: float) -> None:
        held = self._held[name]
        if held and held[0].received_at < before:
            self._skipped.add(name)
            while held:
                internals.return_to_broker(self._channel, (last := held[-1]).request)
                held.remove(last)
                last.gone.set()
            self.slots.wake_loop()  # The worker has room for other messages.
