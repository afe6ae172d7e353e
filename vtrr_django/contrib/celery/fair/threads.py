"""Threads that use the store in a process that Celery controls, and may fork at any time."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Sequence
from concurrent.futures import Future, wait
from contextlib import suppress
from typing import Any, Final, TypeVar
from weakref import WeakSet

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.domain.context.repeatable import is_repeatable, repeatable
from vtrr_django.domain.context.tracing import Resume, current_trace
from vtrr_django.domain.forks import at_fork
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.connections.hooks import DjangoHooks, prepare_thread
from vtrr_django.execution.threads import BackgroundThread

T = TypeVar("T")

IDLE_SECONDS: Final = 2.0
"""How long :func:`call_apart` keeps an unused connection."""

CALL_SECONDS: Final = 30.0
"""How long :func:`call_apart` waits, in case its caller holds a lock that the call needs."""

QUICK_CALLS: Final = 8
SLOW_SECONDS: Final = 0.25
"""A burst of calls shares ``QUICK_CALLS`` connections. A slower call doesn't count."""

FORK_SECONDS: Final = 10.0
"""How long a fork waits for threads that are using the store."""


class ForkGuard:
    """Lets a fork wait until a thread is idle, and close its connections.

    A child would inherit the state of SQLite's locks, and would end a MySQL session when it
    discards its copy of the connection.
    """

    def __init__(self) -> None:
        self.lock = threading.Lock()
        self.connections: Sequence[BaseDatabaseWrapper] = ()

    def __enter__(self) -> None:
        self.lock.acquire()

    def __exit__(self, *exc_info: object) -> None:
        self.connections = connections.all(initialized_only=True)
        self.lock.release()


class _CallingThread(BackgroundThread):
    def __init__(self) -> None:
        super().__init__("vtrr-store", DjangoHooks(), "")
        self.calls: deque[tuple[Callable[[], Any], Resume, Future[Any]]] = deque()
        self._close_at = math.inf

    def tick(self) -> float:
        prepare_thread()
        while self.calls:
            call, resume_trace, future = self.calls.popleft()
            try:
                if future.set_running_or_notify_cancel():
                    with resume_trace():
                        result = call()
                    future.set_result(result)
            except BaseException as error:  # noqa: BLE001 - the waiting thread raises it
                future.set_exception(error)
            self._close_at = time.monotonic() + IDLE_SECONDS
        if self._close_at <= time.monotonic():
            self._close_at = math.inf
            connections.close_all()
        return self._close_at


class _Process:
    def __init__(self) -> None:
        self.guards: WeakSet[ForkGuard] = WeakSet()
        self.paused: list[ForkGuard] = []
        self.idle: list[_CallingThread] = []
        self.quick_calls = threading.Semaphore(QUICK_CALLS)
        self.lock = threading.RLock()


_process = _Process()


def start_guarded(thread: threading.Thread) -> None:
    """Start a thread whose connections no forked process inherits."""
    if isinstance(thread, BackgroundThread):  # A listener has no connection of Django's.
        thread.guard = guard = ForkGuard()
        with _process.lock:
            _process.guards.add(guard)
    thread.start()


def call_apart(call: Callable[[], T]) -> T:
    """Call a function in a thread that has its own database connections, and wait for it.

    The caller may be in a transaction or an event loop, and Celery closes the caller's connections
    before each task. Calls that overlap have separate threads, so a blocked one delays no other.
    """
    if isinstance(threading.current_thread(), _CallingThread):  # A signal receiver has sent a task.
        return call()
    future: Future[T] = Future()
    with _process.quick_calls:
        caller = _take_caller()
        caller.calls.append((repeatable(is_repeatable())(call), current_trace(), future))
        try:
            caller.wake()
            wait([future], SLOW_SECONDS)
        finally:
            future.add_done_callback(lambda future: _process.idle.append(caller))
    try:
        future.exception(CALL_SECONDS)
    except TimeoutError:
        raise StoreUnavailable(f"The database did not answer in {CALL_SECONDS:g} s.") from None
    finally:
        future.cancel()  # This has no effect once the call has begun.
    return future.result()


def _take_caller() -> _CallingThread:
    """Prefer the thread that was used last, so that the others close their connections."""
    with suppress(IndexError):
        return _process.idle.pop()
    start_guarded(caller := _CallingThread())
    return caller


def _before_fork() -> None:
    deadline = time.monotonic() + FORK_SECONDS
    with _process.lock:
        guards = list(_process.guards)
    for guard in guards:
        if guard.lock.acquire(timeout=max(0.0, deadline - time.monotonic())):
            _process.paused.append(guard)
            for connection in guard.connections:
                connection.inc_thread_sharing()
                connection.close()
                connection.dec_thread_sharing()


def _after_fork() -> None:
    while _process.paused:
        _process.paused.pop().lock.release()


def _reset_in_child() -> None:
    global _process  # noqa: PLW0603 - the threads don't exist in the child
    _process = _Process()


at_fork(before=_before_fork, after_in_parent=_after_fork, after_in_child=_reset_in_child)
