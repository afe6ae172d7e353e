"""Handle the project's threads at a fork. Only a ``QueueListener``'s can be restarted."""

from __future__ import annotations

import os
import queue
import threading
import time
from logging.handlers import QueueListener


def lost_threads() -> list[str]:
    """Return the names of the project's threads that a forked worker process would not have."""
    return [
        thread.name
        for thread in threading.enumerate()
        if thread is not threading.current_thread()
        and not (thread.name.startswith("vtrr-") or _listener(thread))
    ]


def stop_log_listeners() -> list[QueueListener]:
    """Flush and stop the running ``QueueListener`` threads, and return their listeners."""
    stopped = []
    for listener in filter(None, map(_listener, threading.enumerate())):
        # Forks share any other kind of queue with the parent's listener.
        if isinstance(listener.queue, (queue.Queue, queue.SimpleQueue)):
            while isinstance(listener.queue, queue.Queue) and listener.queue.full():
                time.sleep(0.01)  # stop() needs room for its sentinel.
            listener.stop()
            stopped.append(listener)
    return stopped


def fork_with_log_listeners() -> int:
    """Call ``os.fork()``, and keep each ``QueueListener`` running in both processes."""
    listeners = stop_log_listeners()
    try:
        return os.fork()
    finally:
        for listener in listeners:
            listener.start()


def _listener(thread: threading.Thread) -> QueueListener | None:
    owner = getattr(getattr(thread, "_target", None), "__self__", None)
    return owner if isinstance(owner, QueueListener) else None
