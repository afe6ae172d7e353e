"""Run the jobs of a process with one slot on its main thread.

Only that thread can handle signals, so only there can a soft time limit end a blocking call, or a
library use ``signal.alarm()``. The worker's supervisor moves to another thread.
"""

from __future__ import annotations

import os
import signal
import threading
from _signal import getsignal  # type: ignore[import-not-found]  # The public one is far slower.
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from queue import SimpleQueue
from typing import Any

from vtrr_django.execution.interrupt_thread import WAKE_SIGNAL, on_wake_signal
from vtrr_django.execution.logs import logger
from vtrr_django.worker.process import SIGNALS, exit_hard
from vtrr_django.worker.signals import has_project_handlers


def why_jobs_need_another_thread() -> str:
    """Return what the project has done that would stop working beside jobs, or else ""."""
    if has_project_handlers():  # In the middle of a job, one could wait for the job's own lock.
        return "handles SIGHUP, SIGQUIT, SIGUSR1 or SIGUSR2"
    if size := threading.stack_size():
        threading.stack_size(size)  # Reading it has reset it.
        return "sets threading.stack_size()"
    return ""


class MainThread:
    """Lends the main thread to an executor, and keeps each job's changes from reaching the next.

    Create it on that thread, after the worker has installed its signal handlers.
    """

    def __init__(self) -> None:
        signal.signal(WAKE_SIGNAL, on_wake_signal)
        self._handlers = [(number, getsignal(number)) for number in (*SIGNALS, WAKE_SIGNAL)]
        self._project_has_alarm = any(signal.getitimer(signal.ITIMER_REAL))
        self._calls: SimpleQueue[Callable[[], None] | BaseException | None] = SimpleQueue()
        self._is_idle = threading.Event()
        self._is_idle.set()

    def serve(self, supervise: Callable[[], None]) -> None:
        """Call ``supervise`` in a new thread, and run its executor here until it has returned."""
        name = "vtrr-supervisor"
        threading.Thread(target=self._supervise, args=[supervise], name=name, daemon=True).start()
        while (call := self._calls.get()) is not None:
            if isinstance(call, BaseException):
                raise call
            self._run(call)

    def _supervise(self, supervise: Callable[[], None]) -> None:
        try:
            supervise()
        except BaseException as error:  # noqa: BLE001 - the main thread raises it
            if not self._is_idle.is_set():  # Its job must not continue without a lease.
                logger.exception("Worker process %s raised an exception.", os.getpid())
                exit_hard(1)
            self._calls.put(error)
        else:
            self._calls.put(None)

    def run_executor(self, work: Callable[[], None]) -> None:
        """Have the main thread call ``work`` with this thread's context, and wait for that.

        Tracing libraries have prepared that context. Jobs could change the values in the project's.
        """
        self._is_idle.clear()
        self._calls.put(partial(copy_context().run, work))
        self._is_idle.wait()

    def _run(self, work: Callable[[], None]) -> None:
        # New threads copy this flag. As in other workers, a job's must not delay the exit.
        thread: Any = threading.current_thread()
        was_daemon, thread._daemonic = thread.daemon, True
        try:
            work()
        finally:
            thread._daemonic = was_daemon
            self._is_idle.set()

    def after_job(self) -> None:
        """Cancel the job's alarm, and restore our handlers. Those of other signals remain."""
        if not self._project_has_alarm:
            signal.alarm(0)
        for number, handler in self._handlers:
            if getsignal(number) is not handler:
                signal.signal(number, handler)
