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

FIRST_PAUSE: Final = 0.01

WAKE_SIGNAL: Final[int] = (
    signal.SIGRTMIN + 11 if hasattr(signal, "SIGRTMIN") else getattr(signal, "SIGURG", 0)
)
"""SIGALRM and SIGUSR1 belong to jobs. Go libraries use SIGURG, so it is only the second choice."""

_answered_at = 0.0


def on_wake_signal(number: int, frame: FrameType | None) -> None:
    """The signal's handler. Its body only runs if no exception was pending."""
    global _answered_at  # noqa: PLW0603 - a process has one main thread
    _answered_at = time.monotonic()


class Wakeups:
    """Signals a thread that was just sent an exception, if it is a main thread with our handler.

    A signal is missed if it arrives just before the call blocks, so it is repeated until the
    handler answers. The pauses double, because some C code restarts its timeout after each signal.
    """

    def __init__(self, thread: int) -> None:
        self._thread = thread
        self._since = time.monotonic()
        self._due = self._since + FIRST_PAUSE

    @property
    def are_needed(self) -> bool:
        return (
            self._thread == threading.main_thread().ident
            and _answered_at < self._since
            and WAKE_SIGNAL != 0
            and signal.getsignal(WAKE_SIGNAL) is on_wake_signal
        )

    def send_if_due(self) -> None:
        if (now := time.monotonic()) >= self._due and self.are_needed:
            self._due = now + (now - self._since)
            signal.pthread_kill(self._thread, WAKE_SIGNAL)
