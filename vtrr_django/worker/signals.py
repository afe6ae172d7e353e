"""The signals that the parent receives, and those that it forwards to a project's handlers.

A signal can reach the parent and its children at once, so only the parent counts signals.
"""

from __future__ import annotations

import contextlib
import ctypes
import math
import os
import signal
import time
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

from vtrr_django.domain.forks import at_fork
from vtrr_django.worker.process import SIGNALS, handle_signals

_project_handlers: dict[int, Any] = {}


def _restore_project_handlers() -> None:
    while _project_handlers:
        signal.signal(*_project_handlers.popitem())


at_fork(after_in_child=_restore_project_handlers)


def _forwarded_signals() -> tuple[int, ...]:
    return signal.SIGHUP, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2


def has_project_handlers() -> bool:
    """Return whether a worker process has a handler for a signal that the parent forwards."""
    return any(callable(signal.getsignal(number)) for number in _forwarded_signals())


class Signals:
    """Calls ``stop`` on SIGTERM or SIGINT, and ``forward`` on signals a project may handle.

    Python repeats a wait that a signal has interrupted. To end one, also poll ``wakeups``.
    """

    def __init__(
        self, stop: Callable[[], None], forward: Callable[[int], None], timeout: float | None
    ) -> None:
        self._stop, self._forward = stop, forward
        self._timeout = math.inf if timeout is None else timeout
        self._abort_at = math.inf
        self.received: list[int] = []
        self.forwarded: set[int] = set()

    @property
    def should_abort(self) -> bool:
        """Whether a second signal has arrived, or ``--shutdown-timeout`` has passed."""
        return len(self.received) > 1 or time.monotonic() >= self._abort_at

    def caused(self, status: int) -> bool:
        """Return whether a process has this exit status because the command is being stopped."""
        is_killed = bool(self.received) and status == -signal.SIGKILL
        return is_killed or -status in self.forwarded

    @contextlib.contextmanager
    def handled(self) -> Iterator[None]:
        self.wakeups, self._waker = os.pipe()
        for file in (self.wakeups, self._waker):
            os.set_blocking(file, False)
        restore = handle_signals(self._on_stop)
        for number in _forwarded_signals():
            # Skip those that are ignored, as under nohup, or handled in C, as by faulthandler.
            if callable(signal.getsignal(number)) or not ctypes.pythonapi.PyOS_getsig(number):
                _project_handlers[number] = signal.signal(number, self._on_other)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        try:
            yield
        finally:
            _restore_project_handlers()
            restore()
            os.close(self.wakeups)
            os.close(self._waker)

    def clear_wakeups(self) -> None:
        with contextlib.suppress(BlockingIOError):
            os.read(self.wakeups, 1024)

    def _on_stop(self, number: int) -> None:
        self.received.append(number)
        os.write(self._waker, b".")
        if len(self.received) == 1:
            self._abort_at = time.monotonic() + self._timeout
            self._stop()

    def _on_other(self, number: int, frame: FrameType | None) -> None:
        self.forwarded.add(number)
        self._forward(number)
        if callable(handler := _project_handlers.get(number)):
            handler(number, frame)
