"""The thread that waits for a store to report new jobs."""

from __future__ import annotations

import contextlib
import logging
import math
import selectors
import socket
import threading
import time
from collections.abc import Callable, Collection, Sequence

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.leasing.listener import NOTIFY_INTERVAL, Listener
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.logs import Outage, logger
from vtrr_django.execution.source import JobSource

QUIET_SECONDS = 120.0
"""A connection that reports nothing for this long is replaced, in case it has gone silent."""


class ListenerThread(threading.Thread):
    """Calls ``on_jobs`` with the names of one store's queues that may have new jobs.

    The thread reconnects after errors. It exits if the store cannot report jobs.
    """

    def __init__(
        self, queues: Sequence[JobSource], on_jobs: Callable[[Collection[str]], object]
    ) -> None:
        super().__init__(name=f"vtrr-listener-{queues[0].name}", daemon=True)
        self._queues = queues
        self._on_jobs = on_jobs
        self._names = [queue.name for queue in queues]
        self._extra = {"queue": self._names[0]}
        activity = f"listening for new jobs on queue {', '.join(self._names)}"
        self._outage = Outage(activity, self._extra, logging.WARNING)
        self._stopping = threading.Event()
        self._interrupt: socket.socket | None = None

    def stop(self) -> None:
        self._stopping.set()
        if self._interrupt is not None:
            with contextlib.suppress(OSError):  # The thread has closed it.
                self._interrupt.send(b"\0")

    def run(self) -> None:
        with untraced(), repeatable():
            self._run()

    def _run(self) -> None:
        while not self._stopping.is_set():
            try:
                listener = self._queues[0].open_listener(self._queues)
                if listener is None:
                    message = "New jobs on queue %s are found by polling only."
                    logger.debug(message, ", ".join(self._names), extra=self._extra)
                    return
                with contextlib.closing(listener):
                    self._listen(listener)
            except Exception as error:  # noqa: BLE001 - polling finds the jobs meanwhile
                # Each driver has its own errors for a lost connection, which needs no traceback.
                logger.debug("The listener failed.", exc_info=True, extra=self._extra)
                self._stopping.wait(self._outage.failed(StoreUnavailable(str(error).strip())))

    def _listen(self, listener: Listener) -> None:
        interrupted, self._interrupt = socket.socketpair()
        with interrupted, self._interrupt, selectors.DefaultSelector() as selector:
            selector.register(interrupted, selectors.EVENT_READ)
            if (fileno := listener.fileno()) is not None:
                selector.register(fileno, selectors.EVENT_READ)
            listener.read()
            self._outage.recovered()
            self._on_jobs(self._names)  # Jobs may have arrived while nothing was listening.
            repeat_at: dict[str, float] = {}
            quiet = math.inf if fileno is None else QUIET_SECONDS
            replace_at = time.monotonic() + quiet
            while not self._stopping.is_set() and time.monotonic() < replace_at:
                due = min([replace_at, *repeat_at.values()])
                selector.select(min(listener.interval, due - time.monotonic()))
                new, now = listener.read(), time.monotonic()
                names = {*new, *(name for name, at in repeat_at.items() if at <= now)}
                repeat_at = {name: at for name, at in repeat_at.items() if at > now}
                if listener.throttled:
                    # Report again later, for the jobs that producers send no notification for.
                    repeat_at |= dict.fromkeys(new, now + 2 * NOTIFY_INTERVAL)
                if names:
                    replace_at = now + quiet
                    self._on_jobs(names)
