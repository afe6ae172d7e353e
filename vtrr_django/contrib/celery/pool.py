"""The Celery pool's type, time limits and shutdown state."""

from __future__ import annotations

import atexit
import faulthandler
import math
import mmap
import os
import secrets
import signal
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from importlib import import_module
from tempfile import NamedTemporaryFile
from types import FrameType
from typing import Any, Final

from billiard import get_start_method
from billiard.exceptions import SoftTimeLimitExceeded as CelerySoftTimeLimitExceeded
from billiard.process import current_process
from celery import signals
from celery.utils.dispatch import Signal
from kombu.utils.compat import detect_environment

from vtrr_django import exceptions
from vtrr_django.contrib.celery.internals import before_cold_shutdown, current_app
from vtrr_django.domain.context import startup
from vtrr_django.domain.forks import anonymous_file
from vtrr_django.execution import coroutines
from vtrr_django.execution.connections.running_queries import cancel_query
from vtrr_django.execution.context import Runnable
from vtrr_django.execution.interrupt_thread import RECHECK_SECONDS
from vtrr_django.execution.interruptions import Interruption

BACKSTOP_SECONDS: Final = 2.0
"""How long the watchdog has to enforce a hard time limit, before the process exits without it."""

SLOW_LEASE_SECONDS: Final = 0.1
"""A lease that takes at least this long postpones its job's soft time limit."""


class SoftTimeLimitExceeded(
    exceptions.SoftTimeLimitExceeded,
    CelerySoftTimeLimitExceeded,  # type: ignore[misc]
):
    """Both our exception and Celery's, so that a task can catch either."""


_shutting_down = mmap.mmap(-1, 1)
"""One byte that the pool's processes share with their worker. It is 0, or one of the following."""

_WARM, _COLD = 1, 2

shared_file: int | None = None
"""A file that the pool's processes share. In a spawned pool, it starts with that byte."""

shutdown_announced: Final = Signal(name="vtrr_shutdown_announced")
"""Sent in the main process once the pool can see a shutdown, and before its tasks are ended."""

_pool_id = ""

_INHERITED: Final = "vtrr_inherited"

_worker_limits: tuple[float | None, float | None] = (None, None)


def _on_worker_init(sender: Any = None, **kwargs: Any) -> None:
    """Record the worker's default time limits before the pool is forked."""
    global _worker_limits, _shutting_down, shared_file, _pool_id  # noqa: PLW0603 - a process has one worker
    _pool_id = secrets.token_hex(8)
    _worker_limits = (getattr(sender, "time_limit", None), getattr(sender, "soft_time_limit", None))
    _shutting_down[0] = 0
    before_cold_shutdown(sender, _on_cold_shutdown)
    methods = {getattr(sender, "pool_start_method", "fork"), get_start_method()}
    if methods != {"fork"} and os.name == "posix":
        # A spawned process inherits nothing but the app's settings.
        flag = NamedTemporaryFile(prefix="vtrr-")  # noqa: SIM115 - it lasts as long as the worker
        atexit.register(flag.close)
        flag.truncate(1)
        shared_file = flag.fileno()
        _shutting_down = mmap.mmap(shared_file, 1)
        queues = list(sender.app.amqp.queues.consume_from)
        sender.app.conf[_INHERITED] = _worker_limits, queues, flag.name, _pool_id
    elif shared_file is None and os.name == "posix":
        shared_file = anonymous_file("vtrr-pool")


def _on_worker_set_up(**kwargs: Any) -> None:
    """Include what the tasks' modules and ``worker_init`` have set in the startup context."""
    startup.record()


def _on_process_init(**kwargs: Any) -> None:
    global _worker_limits, _shutting_down, shared_file, _pool_id  # noqa: PLW0603
    if inherited := (app := current_app()).conf.get(_INHERITED):
        _worker_limits, queues, path, _pool_id = inherited
        app.amqp.queues.select(queues)
        shared_file = os.open(path, os.O_RDWR)
        _shutting_down = mmap.mmap(shared_file, 1)


def _on_shutting_down(**kwargs: Any) -> None:
    _shutting_down[0] = _shutting_down[0] or _WARM
    shutdown_announced.send(None)


def _on_cold_shutdown() -> None:
    _shutting_down[0] = _COLD
    shutdown_announced.send(None)


signals.worker_init.connect(_on_worker_init, weak=False)
signals.celeryd_after_setup.connect(_on_worker_set_up, weak=False)
signals.worker_process_init.connect(_on_process_init, weak=False)
signals.worker_shutting_down.connect(_on_shutting_down, weak=False)


def is_shutting_down() -> bool:
    """Return whether the worker is stopping."""
    return _shutting_down[0] != 0


def is_cancellation(exc: BaseException) -> bool:
    """Return whether a cold shutdown has raised this in a task that runs in the main process.

    The solo pool cannot cancel a task, and Celery's signal handler raises that error in the task.
    """
    greenlet_exit = getattr(sys.modules.get("greenlet"), "GreenletExit", ())
    kinds = greenlet_exit if is_green() else NotImplementedError
    return _shutting_down[0] == _COLD and not is_prefork() and isinstance(exc, kinds)


def was_signaled_with_worker(task: Any, runtime: float) -> bool:
    """Return whether this process's SIGTERM is part of a shutdown, and not a hard time limit."""
    limit = task.time_limit or _worker_limits[0]
    # The main process may handle its own signal later. After a time limit, SIGKILL follows at once.
    deadline = time.monotonic() + (0.0 if limit and runtime > limit - 1 else 1.0)
    while not is_shutting_down() and time.monotonic() < deadline:
        time.sleep(0.01)
    return is_shutting_down()


def is_prefork() -> bool:
    """Return whether this is a child of a prefork pool, where Celery enforces time limits."""
    return getattr(current_process(), "index", None) is not None


def place() -> str:
    """Name this process's place in a prefork pool, which its successor takes. Otherwise, ""."""
    return f"{_pool_id} {current_process().index}" if _pool_id and is_prefork() else ""


def has_processes(pool: object) -> bool:
    """Return whether a worker's pool runs tasks outside the main process."""
    return isinstance(pool, import_module("celery.concurrency.prefork").TaskPool)


def replaces_processes(pool: Any) -> bool:
    """Return whether a pool has ``--max-tasks-per-child`` or ``--max-memory-per-child``."""
    limits = pool.options.get("maxtasksperchild"), pool.options.get("max_memory_per_child")
    return has_processes(pool) and any(limits)


def is_green() -> bool:
    """Return whether the pool uses greenlets, which cannot be interrupted."""
    return bool(detect_environment() != "default")


class _Repeater(threading.Thread):
    """Repeats the signal while the exception is undelivered. Only a signal ends a blocking call."""

    def __init__(self, within: float, delay: float) -> None:
        super().__init__(name="vtrr-soft-limit", daemon=True)
        self.interruption = Interruption(
            threading.get_ident(), SoftTimeLimitExceeded, within, delay
        )
        self._delay = delay
        self._stopping = threading.Event()

    def run(self) -> None:
        self._stopping.wait(self._delay)
        while not self._stopping.wait(RECHECK_SECONDS):
            if not self.interruption.delivered.locked():
                signal.pthread_kill(self.interruption.thread, signal.SIGUSR1)
            self.interruption.cancel_if_due(cancel_query)

    def stop(self) -> None:
        """Wait for the thread to exit, so that no signal reaches the next task."""
        self.interruption.end()
        self._stopping.set()
        self.join()


_State = tuple[bool, bool, _Repeater | None]


class SoftLimit:
    """Handles Celery's soft time limit signal, which only a trigger's job may receive.

    An exception while an outcome is being saved would leave the job in an unknown state. Unlike
    Celery's handler, this one also interrupts coroutines, and it waits for a safe place.

    Attributes:
        has_arrived: Whether Celery has sent this trigger's signal, which it does only once.
    """

    def __init__(self) -> None:
        self.has_arrived = False
        self._in_trigger = False
        self._open = False
        self._within = math.inf
        self._entered_at = self._elapsed = self._delay = 0.0
        self._repeater: _Repeater | None = None

    def install(self) -> None:
        """Replace the handler that Celery installs after it forks."""
        if threading.current_thread() is not threading.main_thread():
            return
        if signal.getsignal(signal.SIGUSR1) != self._handle:
            signal.signal(signal.SIGUSR1, self._handle)

    def enter(self, elapsed: float = 0.0) -> _State:
        """Start a request, ``elapsed`` seconds after the first one of its trigger.

        Return the previous state, because eager triggers can be nested.
        """
        previous = self._in_trigger, self._open, self._repeater
        self._in_trigger, self._open, self._repeater = True, False, None
        self.has_arrived = self.has_arrived and elapsed > 0
        self._entered_at, self._elapsed = time.monotonic(), elapsed
        return previous

    @contextmanager
    def ignored(self) -> Iterator[None]:
        """Ignore the signal between the requests of a drain, and in their hooks."""
        previous, self._in_trigger = self._in_trigger, True
        try:
            yield
        finally:
            self._in_trigger = previous

    def leave(self, previous: _State) -> None:
        """Restore the state from before :meth:`enter`."""
        self.close()  # The exception may have interrupted the job's own call.
        self._in_trigger, self._open, self._repeater = previous

    def open(self, runnable: Runnable, *, is_celerys: bool = False) -> None:
        """Allow the signal while a job runs.

        Celery's own limits began before the lease, so the job gets that time back. The hard limit
        cannot move, so at least half of the time between the limits remains for cleaning up. It
        already allows for a drain's earlier jobs.
        """
        self._within = (runnable.time_limit or math.inf) - (runnable.soft_time_limit or 0.0)
        lost = time.monotonic() - self._entered_at if is_celerys else 0.0
        self._delay = min(lost, self._within / 2) if lost >= SLOW_LEASE_SECONDS else 0.0
        if is_celerys:
            self._delay += self._elapsed
        self._open = True

    def close(self) -> None:
        """Ignore the signal again."""
        self._open = False
        repeater, self._repeater = self._repeater, None
        if repeater is not None:
            repeater.stop()

    def send(self) -> None:
        """Signal the running job, as Celery would, unless that has been done."""
        if self._open and self._repeater is None:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    def _handle(self, number: int, frame: FrameType | None) -> None:
        self.has_arrived = True
        if self._in_trigger and not (self._open and self._claim(frame)):
            return
        if not coroutines.interrupt_own(SoftTimeLimitExceeded):
            raise SoftTimeLimitExceeded

    def _claim(self, frame: FrameType | None) -> bool:
        """Return whether to raise the exception in the job now."""
        self._open = False  # A repeated signal must not interrupt this handler.
        try:
            if self._repeater is None:
                repeater = _Repeater(self._within, self._delay)
                repeater.start()
                self._repeater = repeater
            interruption = self._repeater.interruption
            return interruption.can_raise(frame) and interruption.delivered.acquire(blocking=False)
        finally:
            self._open = True


soft_limit: Final = SoftLimit()


@contextmanager
def backstop(hard: float | None) -> Iterator[None]:
    """Exit if a job holds the GIL past its hard time limit, which blocks the watchdog."""
    if hard is None:
        yield
        return
    faulthandler.dump_traceback_later(hard + BACKSTOP_SECONDS, exit=True, file=2)
    try:
        yield
    finally:
        faulthandler.cancel_dump_traceback_later()


@contextmanager
def green_limits(hard: float | None, soft: float | None) -> Iterator[None]:
    """Interrupt a greenlet when it waits. As in Celery's gevent pool, ``hard`` raises Timeout."""
    timeout = import_module(detect_environment()).Timeout
    with timeout(hard), timeout(soft, SoftTimeLimitExceeded()):
        yield


def get_time_limits(task: Any, own: Any = None) -> tuple[float | None, float | None]:
    """Return a task's effective hard and soft time limits in seconds.

    The limits of ``own`` replace the task's, but not the defaults of the worker and the app.
    """
    hard, soft = _worker_limits
    conf, own = task.app.conf, own or task
    return (
        own.time_limit or hard or conf.task_time_limit or None,
        own.soft_time_limit or soft or conf.task_soft_time_limit or None,
    )
