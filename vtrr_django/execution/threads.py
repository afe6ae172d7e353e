"""The base class of the threads that renew leases and run maintenance."""

from __future__ import annotations

import math
import threading
import time
from abc import ABC, abstractmethod
from contextlib import AbstractContextManager, nullcontext

from vtrr_django.domain.context import startup
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.execution.hooks import WorkerHooks, call_hook
from vtrr_django.execution.logs import logger

MIN_SLEEP = 0.01
MAX_SLEEP = 3600.0
RETRY_SECONDS = 1.0


class StoreThread(threading.Thread):
    """A thread that uses the store and runs no jobs. It must never wait for a job's connection."""

    def needs_its_connections(self) -> bool:
        """Return whether to keep connections past ``CONN_MAX_AGE``, as new ones may be refused."""
        return False


class BackgroundThread(StoreThread, ABC):
    """A thread that calls :meth:`tick` inside the context manager ``guard`` whenever work is due.

    ``busy_since`` is when the current tick began, or infinity. The heartbeat file checks it.
    """

    def __init__(self, name: str, hooks: WorkerHooks, worker_id: str) -> None:
        super().__init__(name=name, daemon=True)
        self.hooks = hooks
        self.worker_id = worker_id
        self.busy_since = math.inf
        self.stopping = False
        self.guard: AbstractContextManager[object] = nullcontext()
        self._wakeup = threading.Event()

    @abstractmethod
    def tick(self) -> float:
        """Do the work that is due, and return the ``time.monotonic()`` of the next tick."""

    def finalize(self) -> None:
        """Run after the last tick."""

    def wake(self) -> None:
        self._wakeup.set()

    def stop(self) -> None:
        """Ask the thread to exit, without waiting for it."""
        self.stopping = True
        self.wake()

    def run(self) -> None:
        startup.inherit()  # Signal receivers and callbacks run here.
        try:
            while not self.stopping:
                self.busy_since = time.monotonic()
                try:
                    with self.guard, untraced(), repeatable():
                        due = self.tick()
                except BaseException:  # noqa: BLE001 - leases would expire without this thread
                    logger.exception(
                        "Thread %s raised an exception. It will try again.",
                        self.name,
                        extra={"worker_id": self.worker_id},
                    )
                    due = time.monotonic() + RETRY_SECONDS
                self.busy_since = math.inf
                self._wakeup.wait(min(MAX_SLEEP, max(MIN_SLEEP, due - time.monotonic())))
                self._wakeup.clear()
            with untraced(), repeatable():
                self.finalize()
        finally:
            call_hook(self.hooks.thread_exit, self.worker_id)
