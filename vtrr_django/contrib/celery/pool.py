"""The Celery pool's type, time limits and shutdown state."""

from __future__ import annotations

import mmap
import signal
import threading
from types import FrameType
from typing import Any, Final

from billiard.exceptions import SoftTimeLimitExceeded as CelerySoftTimeLimitExceeded
from billiard.process import current_process
from celery import signals
from kombu.utils.compat import detect_environment

from vtrr_django import exceptions
from vtrr_django.execution import coroutines


class SoftTimeLimitExceeded(
    exceptions.SoftTimeLimitExceeded,
    CelerySoftTimeLimitExceeded,  # type: ignore[misc]
):
    """Both our exception and Celery's, so that a task can catch either."""


_shutting_down = mmap.mmap(-1, 1)
"""One byte that the pool's processes share with the worker that forked them."""

_worker_limits: tuple[float | None, float | None] = (None, None)


def _on_worker_init(sender: Any = None, **kwargs: Any) -> None:
    """Record the worker's default time limits before the pool is forked."""
    global _worker_limits  # noqa: PLW0603 - a process has one worker
    _worker_limits = (getattr(sender, "time_limit", None), getattr(sender, "soft_time_limit", None))
    _shutting_down[0] = 0


def _on_shutting_down(**kwargs: Any) -> None:
    _shutting_down[0] = 1


signals.worker_init.connect(_on_worker_init, weak=False)
signals.worker_shutting_down.connect(_on_shutting_down, weak=False)


def is_shutting_down() -> bool:
    """Return whether the worker is stopping."""
    return _shutting_down[0] != 0


def is_prefork() -> bool:
    """Return whether this is a child of a prefork pool, where Celery enforces time limits."""
    return getattr(current_process(), "index", None) is not None


def is_green() -> bool:
    """Return whether the pool uses greenlets, which cannot be interrupted."""
    return bool(detect_environment() != "default")  # type: ignore[no-untyped-call]


class SoftLimit:
    """Handles Celery's soft time limit signal, and ignores it between the jobs of a trigger.

    An exception while an outcome is being saved would leave the job in an unknown state. Unlike
    Celery's handler, this one also interrupts coroutines.
    """

    def __init__(self) -> None:
        self._in_trigger = False
        self._open = False

    def install(self) -> None:
        """Replace the handler that Celery installs after it forks."""
        if threading.current_thread() is not threading.main_thread():
            return
        if signal.getsignal(signal.SIGUSR1) != self._handle:
            signal.signal(signal.SIGUSR1, self._handle)

    def enter(self) -> tuple[bool, bool]:
        """Start a trigger. Return the previous state, because eager triggers can be nested."""
        previous = self._in_trigger, self._open
        self._in_trigger, self._open = True, False
        return previous

    def leave(self, previous: tuple[bool, bool]) -> None:
        """Restore the state from before :meth:`enter`."""
        self._in_trigger, self._open = previous

    def open(self) -> None:
        """Allow the signal while a job runs."""
        self._open = True

    def close(self) -> None:
        """Ignore the signal again."""
        self._open = False

    def _handle(self, number: int, frame: FrameType | None) -> None:
        if self._open or not self._in_trigger:
            self._open = False
            if not coroutines.interrupt_own(SoftTimeLimitExceeded):
                raise SoftTimeLimitExceeded


soft_limit: Final = SoftLimit()


def get_time_limits(task: Any) -> tuple[float | None, float | None]:
    """Return a task's effective hard and soft time limits in seconds."""
    hard, soft = _worker_limits
    conf = task.app.conf
    return (
        task.time_limit or hard or conf.task_time_limit or None,
        task.soft_time_limit or soft or conf.task_soft_time_limit or None,
    )
