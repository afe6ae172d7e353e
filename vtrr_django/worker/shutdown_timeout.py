"""``--shutdown-timeout`` for a worker that has no parent process."""

from __future__ import annotations

import contextlib
import queue
import threading
from collections.abc import Iterator

from vtrr_django.worker.worker import Worker


@contextlib.contextmanager
def stop_on_signals(worker: Worker, timeout: float | None) -> Iterator[None]:
    """Install the worker's signal handlers, and abort it ``timeout`` seconds after a signal."""
    wakeups: queue.SimpleQueue[None] = queue.SimpleQueue()  # It is safe in a signal handler.
    ended = threading.Event()

    def abort_after(seconds: float) -> None:
        wakeups.get()
        if not ended.wait(min(seconds, threading.TIMEOUT_MAX)):
            worker.abort()

    worker.on_first_signal = lambda: wakeups.put(None)
    restore = worker.install_signal_handlers()
    if timeout is not None:
        threading.Thread(target=abort_after, args=[timeout], name="vtrr-stop", daemon=True).start()
    try:
        yield
    finally:
        restore()
        ended.set()
        wakeups.put(None)
