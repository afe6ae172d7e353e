"""End a blocking call of the main thread, so that it gets an exception that was sent to it.

Python raises such an exception when the thread next runs Python code. A signal makes a sleep, a
socket or a wait for a program call its handler, and the exception is raised there.
"""

from __future__ import annotations

import signal
import threading
import time
from types import FrameType
from typing import Final

WAKE_SIGNAL: Final[int] = (
    signal.SIGRTMIN + 11 if hasattr(signal, "SIGRTMIN") else getattr(signal, "SIGURG", 0)
)
"""SIGALRM and SIGUSR1 belong to jobs. Go libraries use SIGURG, so it is only the second choice."""

_counts = {"sent": 0, "answered": 0}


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
