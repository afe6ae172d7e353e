"""Deliver a soft time limit or a forced stop to a job's thread, from another thread.

Python raises such an exception when the thread next runs Python code. On the main thread, a signal
makes a sleep, a socket or a wait for a program call its handler, and the exception is raised there.
"""

from __future__ import annotations

import signal
import threading
import time
from types import FrameType
from typing import Final

from vtrr_django.execution import coroutines
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.interruptions import Interruption

RECHECK_SECONDS: Final = 0.01
"""How often to check whether an exception still has to be delivered."""

WAKE_SIGNAL: Final[int] = (
    signal.SIGRTMIN + 11 if hasattr(signal, "SIGRTMIN") else getattr(signal, "SIGURG", 0)
)
"""SIGALRM and SIGUSR1 belong to jobs. Go libraries use SIGURG, so it is only the second choice."""

_counts = {"sent": 0, "answered": 0}


class Delivery:
    """Raises an interruption's exception once, as soon as that is safe.

    ``outer`` is the number of coroutines that the thread was waiting for when the job started.
    """

    def __init__(self, interruption: Interruption, hooks: WorkerHooks, outer: int = 0) -> None:
        self.interruption = interruption
        self._hooks, self._outer = hooks, outer
        self._wakeups: Wakeups | None = None

    def attempt(self) -> None:
        """Do what is due, without blocking. Call this every ``RECHECK_SECONDS``."""
        interruption = self.interruption
        interruption.is_being_sent = True
        try:
            self._send()
        finally:
            interruption.is_being_sent = False
        if cancel_query := getattr(self._hooks, "cancel_query", None):
            interruption.cancel_if_due(cancel_query)

    def _send(self) -> None:
        interruption = self.interruption
        if not interruption.delivered.acquire(blocking=False):
            if self._wakeups is not None:
                self._wakeups.send_if_due()
        elif coroutines.interrupt(interruption, self._outer):
            self._wakeups = Wakeups(interruption.thread, interruption.call_seconds)
        else:
            interruption.delivered.release()


def on_wake_signal(number: int, frame: FrameType | None) -> None:
    """The signal's handler. Its body only runs if no exception was pending."""
    _counts["answered"] += 1


def has_interrupted_call() -> bool:
    """Return whether a signal has ever found the main thread in a call, with an exception due."""
    return _counts["sent"] > _counts["answered"]


class Wakeups:
    """Signals a thread that was just sent an exception, if it is a main thread with our handler.

    The first signal is sent after ``seconds``, so that a short call ends by itself. One is missed
    if it arrives just before the call blocks, so they are repeated until the handler answers. The
    pauses double, because some C code restarts its timeout after each signal.
    """

    def __init__(self, thread: int, seconds: float) -> None:
        self._thread, self._answered = thread, _counts["answered"]
        self._since = time.monotonic()
        self._due = self._since + seconds

    def send_if_due(self) -> None:
        if (now := time.monotonic()) >= self._due and self._is_needed():
            self._due = now + (now - self._since)
            _counts["sent"] += 1
            signal.pthread_kill(self._thread, WAKE_SIGNAL)

    def _is_needed(self) -> bool:
        return (
            self._thread == threading.main_thread().ident
            and self._answered == _counts["answered"]
            and WAKE_SIGNAL != 0
            and signal.getsignal(WAKE_SIGNAL) is on_wake_signal
        )
