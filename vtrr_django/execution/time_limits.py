"""Enforce soft and hard time limits on jobs that run in threads.

A soft limit raises ``SoftTimeLimitExceeded`` in the job's thread between two bytecodes. Only on the
main thread can it interrupt a call such as ``time.sleep()`` or a socket read. It waits for log
handlers, finalizers and queries. A coroutine is cancelled at its next ``await`` instead.

A hard limit cannot stop a thread. The process has to end before the job can run again safely.
"""

from __future__ import annotations

import math
import threading
import time
from collections.abc import Callable
from contextlib import suppress

from vtrr_django.exceptions import SoftTimeLimitExceeded
from vtrr_django.execution import coroutines, shared_loop
from vtrr_django.execution.celery_exceptions import catchable
from vtrr_django.execution.context import Runnable, TaskContext
from vtrr_django.execution.hooks import WorkerHooks, call_hook
from vtrr_django.execution.interrupt_thread import RECHECK_SECONDS, Delivery
from vtrr_django.execution.interruptions import Interruption
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.threads import MAX_SLEEP


class Guard:
    """Runs one job under its time limits, and keeps a late exception out of the worker's code.

    The watchdog thread raises in the job's thread only if ``_open`` is set and ``_closed`` isn't,
    which it checks under the lock. Python delivers the exception once, at the next jump or call,
    and ``_close()`` waits for that. Withdrawing it with ``PyThreadState_SetAsyncExc(NULL)`` is
    unsafe: up to Python 3.12, every thread then checks for it forever, and 3.11 hangs if traced.

    The lock is reentrant because the exception can arrive between acquiring it and entering the
    ``with`` block, which leaves it locked until ``call()`` releases it.
    """

    __slots__ = (
        "_closed",
        "_delivery",
        "_depth",
        "_exception",
        "_lock",
        "_open",
        "_send_signal",
        "_stalled",
        "_thread",
        "hard_at",
        "lease",
        "soft_at",
    )

    def __init__(
        self,
        lease: Lease,
        soft: float | None,
        hard: float | None,
        exception: type[SoftTimeLimitExceeded] = SoftTimeLimitExceeded,
        send_signal: Callable[[], None] | None = None,
    ) -> None:
        now = time.monotonic()
        self.lease = lease
        self._send_signal = send_signal
        self._exception = exception
        self.soft_at = math.inf if soft is None else now + soft
        self.hard_at = math.inf if hard is None else now + hard
        self._stalled = 0.0
        self._thread = threading.get_ident()
        self._depth = coroutines.depth()
        self._lock = threading.RLock()
        self._open = self._closed = False
        self._delivery: Delivery | None = None

    @property
    def due(self) -> float:
        return min(self.soft_at, self.hard_at)

    def call(self, runnable: Runnable, context: TaskContext) -> object:
        """Run the job. ``SoftTimeLimitExceeded`` is never raised after this method ends."""
        returned, value = False, None
        failure: BaseException | None = None
        try:
            try:
                self._open = True
                value = runnable.run(context, context.job)
                returned = True
            except BaseException as exc:  # noqa: BLE001 - raised again below
                failure = exc
            self._close()
        except SoftTimeLimitExceeded as late:
            # The exception arrived after the job ended, in the lines above or in _close().
            self._close()
            with suppress(RuntimeError):  # The exception has usually not left it locked.
                self._lock.release()
            if not returned and failure is None:
                failure = late
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # a frame that holds its own exception is a reference cycle
        return value

    def _close(self) -> None:
        with self._lock:
            self._closed = True
        if self._delivery is not None:
            for _ in range(coroutines.JUMPS):
                pass
            self._delivery.interruption.end()

    def extend_by_stalls(self) -> None:
        """Move both limits by the time for which other jobs have blocked the shared event loop."""
        if (extra := shared_loop.stalled_seconds(self.lease.job) - self._stalled) > 0:
            self._stalled += extra
            self.soft_at += extra
            self.hard_at += extra

    def fire_soft(self, now: float) -> None:
        """Raise ``SoftTimeLimitExceeded`` in the job, unless it has ended or already got it."""
        with self._lock:
            self.soft_at = now - now % RECHECK_SECONDS + RECHECK_SECONDS  # One wakeup for all jobs.
            if self._closed or not self._open:
                return
            if self._send_signal is not None:
                self._send_signal()
                return
            if self._delivery is None:
                # The job itself may have imported Celery's class.
                exception = catchable(self._exception, "SoftTimeLimitExceeded")
                interruption = Interruption(self._thread, exception, within=self.hard_at - now)
                self._delivery = Delivery(interruption, self.lease.tracker.hooks, self._depth)
            self._delivery.attempt()

    def mark_overdue(self) -> bool:
        """Mark the job as past its hard time limit. Return False if it has already finished."""
        with self._lock:
            self.hard_at = self.soft_at = math.inf
            if self._closed or self.lease.overdue:  # A forced stop may have come first.
                return False
            self.lease.overdue = True
            return True


class Watchdog(threading.Thread):
    """The thread that enforces time limits. It does no I/O, so an outage cannot delay it.

    It raises ``exception`` at a soft limit and calls ``on_overdue`` at a hard limit.
    """

    def __init__(
        self,
        on_overdue: Callable[[Lease], None],
        hooks: WorkerHooks,
        worker_id: str,
        exception: type[SoftTimeLimitExceeded] = SoftTimeLimitExceeded,
    ) -> None:
        super().__init__(name="vtrr-limits", daemon=True)
        self._on_overdue = on_overdue
        self._hooks = hooks
        self._worker_id = worker_id
        self._exception = exception
        self._changed = threading.Condition()
        self._guards: set[Guard] = set()
        self._wakes_at = math.inf
        self._stopping = False
        self.busy_since = math.inf  # This thread cannot block on a store.

    def call(
        self,
        lease: Lease,
        runnable: Runnable,
        context: TaskContext,
        send_signal: Callable[[], None] | None = None,
    ) -> object:
        """Run a job in the calling thread, under its time limits, and return its return value.

        After the soft limit, ``send_signal``, if given, is called repeatedly instead of raising.
        This only takes the watchdog's lock before and after the job, when no time limit can raise,
        because an interrupted ``Condition.__exit__`` would leave it locked.
        """
        guard = Guard(
            lease, runnable.soft_time_limit, runnable.time_limit, self._exception, send_signal
        )
        with self._changed:
            self._guards.add(guard)
            if guard.due < self._wakes_at:
                self._wakes_at = guard.due
                self._changed.notify()
        try:
            return guard.call(runnable, context)
        finally:
            with self._changed:
                self._guards.discard(guard)

    def stop(self) -> None:
        with self._changed:
            self._stopping = True
            self._changed.notify()

    def run(self) -> None:
        try:
            with self._changed:
                while not self._stopping:
                    now = time.monotonic()
                    for guard in [guard for guard in self._guards if guard.due <= now]:
                        self._enforce(guard, now)
                    self._wakes_at = min((guard.due for guard in self._guards), default=math.inf)
                    self._changed.wait(min(MAX_SLEEP, max(0.0, self._wakes_at - now)))
        finally:
            call_hook(self._hooks.thread_exit, self._worker_id)

    def _enforce(self, guard: Guard, now: float) -> None:
        guard.extend_by_stalls()
        if guard.hard_at <= now:
            if guard.mark_overdue():
                self._on_overdue(guard.lease)
        elif guard.soft_at <= now:
            guard.fire_soft(now)
