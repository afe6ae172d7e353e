"""Let any number of executors use a store through a few connections.

An executor makes its own call if connections are free. Otherwise it waits, and the next executor
to get connections makes one call for all that are waiting on its queue.

Simultaneous calls for one queue often wait for the same rows, and one call for several slots costs
the store little more than a call for one. So an executor also waits for its queue's current call.
It doesn't if the store is far away, which would leave its slot idle. A call includes the receivers
of its jobs' signals, which may be slow, so only *quiet* calls, without any, take part.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Hashable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from queue import Empty, SimpleQueue
from typing import cast

from vtrr_django.db.dialect import MYSQL
from vtrr_django.db.store import Store
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.leasing.request import assign_slots
from vtrr_django.execution.connections.hooks import DjangoHooks, prepare_thread
from vtrr_django.execution.connections.shared import ConnectionTurns, SharedConnections
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.source import JobSource
from vtrr_django.signals import job_finished

CONNECTIONS = 3
MAX_JOBS_PER_CALL = 1000

NEARBY_SHARE = 0.2
"""An executor only waits if the fastest call took less than this part of its last jobs' time."""

WAIT_SHARE = 0.5
"""The longest wait, as a part of that time. Only an unusually slow call takes that long."""

MAX_WAIT_SECONDS = 1.0
"""The limit of that wait. The other call may be using a connection that has gone silent."""

_FINAL = (OutcomeKind.ACK, OutcomeKind.FAIL)


@dataclass(slots=True, eq=False)
class _ExecutorCall:
    """A thread's request to save and lease jobs. ``reply`` gets connections, or None once done.

    For ``wait_seconds``, it leaves free connections alone while its queue has a call.
    """

    tracker: LeaseTracker | None = None
    finished: Sequence[Lease] = ()
    count: int = 0
    is_quiet: bool = False
    wait_seconds: float = 0.0
    leases: list[Lease] = field(default_factory=list)
    error: BaseException | None = None
    reply: SimpleQueue[SharedConnections | None] = field(default_factory=SimpleQueue)


class SharedStore:
    """A few connections through which a worker leases and finishes jobs. Tasks never use them."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._free = [SharedConnections() for _ in range(CONNECTIONS)]
        self._waiting: list[_ExecutorCall] = []
        self._calling: dict[SharedConnections, LeaseTracker | None] = {}
        self._fastest_call = math.inf
        self._closed = False
        self.for_monitors = ConnectionTurns()

    def finish_and_lease(
        self, tracker: LeaseTracker, finished: list[Lease], count: int
    ) -> list[Lease]:
        """Save ``finished`` and lease up to ``count`` jobs. Concurrent calls may be combined."""
        prepare_thread()
        request = _ExecutorCall(tracker, finished, count, _is_quiet(tracker, finished))
        if finished and request.is_quiet:
            request.wait_seconds = self._wait_seconds(tracker, finished)
        if shared := self._acquire(request):
            requests = self._combine(request, shared)
            try:
                with shared.installed() as stale:
                    outcomes = [lease for one in requests for lease in one.finished]
                    leasing = [one for one in requests if one.count]
                    prefetches = tuple(one.count for one in leasing)
                    began = time.monotonic()
                    leases = tracker.finish_and_lease(outcomes, *prefetches, stale=stale)
                    if leases:
                        self._fastest_call = min(self._fastest_call, time.monotonic() - began)
                    slots = assign_slots(prefetches, len(leases))
                    for lease, slot in zip(leases, slots, strict=True):
                        leasing[slot].leases.append(lease)
            except BaseException as error:  # noqa: BLE001 - each executor raises it below
                for one in requests:
                    one.error = error
            for one in requests[1:]:
                one.reply.put(None)
            self._release(shared)
        if request.error is not None and not request.leases:
            raise request.error
        return request.leases

    @contextmanager
    def borrow(self, hooks: WorkerHooks) -> Iterator[None]:
        """Use the shared connections for a call that cannot be combined with others."""
        prepare_thread()
        shared = cast("SharedConnections", self._acquire(_ExecutorCall()))
        try:
            with shared.installed() as stale:
                if stale:
                    hooks.before_store()
                yield
        finally:
            self._release(shared)

    def close(self) -> None:
        """Close the connections. Those in use are closed after their call."""
        with self._lock:
            self._closed = True
            for shared in self._free:
                shared.close()
        self.for_monitors.close()

    def _wait_seconds(self, tracker: LeaseTracker, finished: Sequence[Lease]) -> float:
        """Return how long an executor may wait for its queue's current call to end."""
        config = tracker.config
        if (
            config.engine == "orm"
            and config.locks_queue
            and Store(config.database).dialect is MYSQL
        ):
            return MAX_WAIT_SECONDS  # A call holds the lock for most of its time, so none overlap.
        seconds = sum(lease.runtime or 0.0 for lease in finished)
        is_nearby = self._fastest_call < NEARBY_SHARE * seconds
        return min(WAIT_SHARE * seconds, MAX_WAIT_SECONDS) if is_nearby else 0.0

    def _acquire(self, request: _ExecutorCall) -> SharedConnections | None:
        with self._lock:
            if self._free and not self._should_wait(request):
                return self._take(request)
            self._waiting.append(request)
        with suppress(Empty):
            return request.reply.get(timeout=request.wait_seconds)
        with self._lock:
            request.wait_seconds = 0.0
            self._hand_out()
        return request.reply.get()

    def _should_wait(self, request: _ExecutorCall) -> bool:
        return request.wait_seconds > 0 and request.tracker in self._calling.values()

    def _take(self, request: _ExecutorCall) -> SharedConnections:
        shared = self._free.pop()  # The most recently used, so the others may never connect.
        self._calling[shared] = request.tracker
        return shared

    def _hand_out(self) -> None:
        for one in self._waiting.copy():
            if not self._free:
                break
            if not self._should_wait(one):
                self._waiting.remove(one)
                one.reply.put(self._take(one))

    def _combine(self, first: _ExecutorCall, shared: SharedConnections) -> list[_ExecutorCall]:
        requests, size = [first], max(first.count, len(first.finished))
        with self._lock:
            may_combine = first.is_quiet or not self._free
            waiting, self._waiting = self._waiting, []
            for one in waiting:
                more = max(one.count, len(one.finished))
                if (
                    may_combine
                    and one.tracker is first.tracker
                    and size + more <= MAX_JOBS_PER_CALL
                ):
                    requests.append(one)
                    size += more
                else:
                    self._waiting.append(one)
            if not all(one.is_quiet for one in requests):
                del self._calling[shared]
                self._hand_out()
        return requests

    def _release(self, shared: SharedConnections) -> None:
        with self._lock:
            self._calling.pop(shared, None)
            # On a server that accepts no more connections, the open ones must come first.
            self._free.insert(0 if shared.could_not_connect else len(self._free), shared)
            self._hand_out()
            if self._closed and shared in self._free:
                shared.close()


def _is_quiet(tracker: LeaseTracker, finished: Sequence[Lease]) -> bool:
    """Return whether another thread may save these outcomes, as that runs no signal receiver."""
    if job_finished.has_listeners(tracker.source.maintained):
        return not finished
    return all(lease.outcome and lease.outcome.kind in _FINAL for lease in finished)


def share_stores(sources: Iterable[JobSource], hooks: WorkerHooks) -> Iterator[SharedStore | None]:
    """Yield the connection pool of each queue's store. A remote queue's polls would block one."""
    pools: dict[Hashable, SharedStore | None] = {}
    for source in sources:
        if (store := source.config.stores) not in pools:
            is_local = isinstance(hooks, DjangoHooks) and source.maintained is not None
            pools[store] = SharedStore() if is_local else None
        yield pools[store]
