"""Signal handlers, and restarting or exiting the worker's process."""

from __future__ import annotations

import logging
import os
import signal
import sys
import threading
from collections.abc import Callable
from types import FrameType
from typing import NoReturn

from vtrr_django.domain.forks import at_fork
from vtrr_django.exceptions import WorkerError

SIGNALS = (signal.SIGTERM, signal.SIGINT)

_handlers: set[object] = set()


def _reset_sigterm() -> None:
    """Let ``terminate()`` end a process that a job has forked."""
    if any(signal.getsignal(signal.SIGTERM) is handler for handler in _handlers):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)


at_fork(after_in_child=_reset_sigterm)


def replace_process() -> NoReturn:
    """Restart this process with the same command line, pid and environment.

    Pass it as ``Worker(replace=...)``. It ends stuck threads and closes Python's files and sockets.
    """
    if not sys.executable or not sys.orig_argv:
        raise WorkerError(
            "Cannot restart the worker because Python's command line is unknown, as in an "
            "embedded interpreter. Pass a different function as the replace argument."
        )
    flush_output()
    os.execv(sys.executable, [sys.executable, *sys.orig_argv[1:]])  # noqa: S606 - our own argv


def exit_hard(status: int) -> None:
    """Exit immediately, without waiting for other threads."""
    try:
        flush_output()
    finally:
        os._exit(status)


def flush_output() -> None:
    """Flush logs and streams before skipping Python's normal shutdown."""
    for handler in logging.getLogger().handlers:
        handler.flush()
    for stream in (sys.stdout, sys.stderr):
        if stream is not None:
            stream.flush()


def handle_signals(on_signal: Callable[[int], None]) -> Callable[[], None]:
    """Call ``on_signal`` for SIGTERM and SIGINT. Return a function that undoes this."""
    if threading.current_thread() is not threading.main_thread():
        raise WorkerError(
            "install_signal_handlers() must be called from the main thread, not "
            f"{threading.current_thread().name!r}. Use stop() to stop a worker in another thread."
        )

    def handler(number: int, frame: FrameType | None) -> None:
        on_signal(number)

    before = {number: signal.signal(number, handler) for number in SIGNALS}
    _handlers.add(handler)

    def restore() -> None:
        _handlers.discard(handler)
        for number, previous in before.items():
            signal.signal(number, previous)

    return restore
