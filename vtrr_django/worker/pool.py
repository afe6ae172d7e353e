"""Run several workers in forked processes, and replace those that exit.

Ctrl-C and systemd signal the parent and its children at once, so a child can't count signals. Any
signal stops it gracefully, and it aborts only if the parent has had a second one, or has died.
"""

from __future__ import annotations

import contextlib
import math
import mmap
import multiprocessing
import os
import queue
import signal
import threading
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess

from vtrr_django.exceptions import WorkerError
from vtrr_django.execution.logs import logger
from vtrr_django.execution.summary import WorkerSummary
from vtrr_django.worker.heartbeat_file import HeartbeatFile
from vtrr_django.worker.process import SIGNALS, exit_hard, handle_signals
from vtrr_django.worker.worker import Worker

CHECK_INTERVAL = 0.25
"""How often the parent checks its children, and each child its parent."""

MIN_RESTART_INTERVAL = 1.0
"""A child that crashes is replaced no sooner than this many seconds after its start."""

MAX_HEARTBEAT_AGE = 30.0

MAX_CRASHES = 5
"""After this many crashes in a row, each before ``MAX_HEARTBEAT_AGE``, the pool is unhealthy."""

EXIT_SECONDS = 10.0
"""How long a child that has stopped waits for threads that its jobs left running."""

_CRASHING = f"A worker process has crashed {MAX_CRASHES} times in a row. See the log for the cause."


@dataclass
class _Child:
    """One place in the pool. It has no ``process`` while it waits for ``start_at``."""

    worker: Worker
    process: BaseProcess | None = None
    summaries: Connection | None = None
    start_at: float = 0.0
    started_at: float = 0.0
    crashes: int = 0

    @property
    def is_young(self) -> bool:
        return time.monotonic() - self.started_at < MAX_HEARTBEAT_AGE


class ProcessPool:
    """Runs each worker in its own process. Close database connections before calling ``run()``.

    ``heartbeat`` is updated as long as the workers update their own heartbeat files.
    """

    def __init__(self, workers: Sequence[Worker], heartbeat: HeartbeatFile | None = None) -> None:
        self._children = [_Child(worker) for worker in workers]
        self._heartbeat = heartbeat
        self._signals: queue.SimpleQueue[int] = queue.SimpleQueue()
        self._received: list[int] = []
        self._signal_count = mmap.mmap(-1, 1)  # Shared with the children.
        self._counts: Counter[str] = Counter()
        self._pid = os.getpid()

    def run(self) -> WorkerSummary:
        """Run until a signal arrives or a burst ends. Return the sum of the workers' summaries."""
        with contextlib.ExitStack() as stack:
            if self._heartbeat is not None:
                self._heartbeat.create()
                stack.callback(self._heartbeat.remove)
            stack.callback(handle_signals(self._signals.put))
            stack.callback(self._kill_all)
            while self._check_children():
                with contextlib.suppress(queue.Empty):
                    self._forward(self._signals.get(timeout=CHECK_INTERVAL))
                if self._heartbeat is not None and not self._heartbeat.due_in:
                    self._heartbeat.update(self._heartbeat_problem())
        if len(self._received) > 1:
            raise SystemExit(128 + self._received[-1])
        if any(child.worker.burst and child.crashes >= MAX_CRASHES for child in self._children):
            raise WorkerError(_CRASHING)
        return WorkerSummary(aborted=False, **self._counts)

    def _check_children(self) -> bool:
        """Start the children that are due. Return False when none is running or will be."""
        for child in self._children:
            if child.process is not None and (status := child.process.exitcode) is not None:
                self._on_exit(child, child.process.pid, status)
            if child.process is None and self._received:
                child.start_at = math.inf
            if child.start_at <= time.monotonic():
                self._start(child)
        return any(child.process or child.start_at < math.inf for child in self._children)

    def _start(self, child: _Child) -> None:
        child.start_at, child.started_at = math.inf, time.monotonic()
        context = multiprocessing.get_context("fork")
        child.summaries, sender = context.Pipe(duplex=False)
        process = context.Process(target=self._work, args=(child.worker, sender))
        # The child unblocks them when it has replaced the parent's handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        try:
            with sender:
                process.start()
        except OSError as error:  # The other children can continue.
            logger.error("Could not start a worker process: %s", error)
            child.summaries.close()
            self._on_crash(child)
        else:
            child.process = process
        finally:
            signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)

    def _on_exit(self, child: _Child, pid: int | None, status: int) -> None:
        if child.summaries is not None:
            with child.summaries, contextlib.suppress(EOFError):  # A killed child sends nothing.
                if child.summaries.poll():
                    self._counts.update(child.summaries.recv())
        child.process = child.summaries = None
        if status != 0 and len(self._received) < 2:
            how = "was killed by signal" if status < 0 else "exited with status"
            logger.error("Worker process %s %s %d.", pid, how, abs(status))
            self._on_crash(child)
        else:
            child.crashes, child.start_at = 0, math.inf if child.worker.burst else 0.0

    def _on_crash(self, child: _Child) -> None:
        child.crashes = child.crashes + 1 if child.is_young else 1
        if child.crashes < MAX_CRASHES or not child.worker.burst:
            child.start_at = child.started_at + MIN_RESTART_INTERVAL

    def _forward(self, number: int) -> None:
        self._received.append(number)
        if len(self._received) > 2:
            self._kill_all()
            return
        self._signal_count[0] = len(self._received)
        for child in self._children:
            if child.process is not None:
                child.process.terminate()

    def _kill_all(self) -> None:
        for child in self._children:
            if child.process is not None:
                child.process.kill()
                child.process.join()

    def _heartbeat_problem(self) -> str:
        for child in self._children:
            if child.is_young and child.crashes >= MAX_CRASHES:
                return _CRASHING
            if child.is_young or child.process is None:
                continue
            with contextlib.suppress(FileNotFoundError):  # The worker has just stopped.
                age = time.time() - os.stat(child.worker.heartbeat_file or "").st_mtime
                if age > MAX_HEARTBEAT_AGE:
                    return f"Worker process {child.process.pid} is not responding."
        return ""

    # The following methods run in a child.

    def _work(self, worker: Worker, sender: Connection) -> None:
        handle_signals(lambda number: self._stop(worker))
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        watch = threading.Thread(target=self._watch_parent, args=[worker], daemon=True)
        watch.start()
        summary = worker.run()
        counts = asdict(summary)
        del counts["aborted"]
        with contextlib.suppress(BrokenPipeError):  # The parent has died.
            sender.send(counts)
        if summary.stuck or summary.aborted:
            exit_hard(1)  # Threads of unfinished jobs must not keep the process alive.
        timer = threading.Timer(EXIT_SECONDS, exit_hard, [0])
        timer.daemon = True
        timer.start()

    def _stop(self, worker: Worker) -> None:
        if self._signal_count[0] > 1:
            worker.abort()
        else:
            worker.stop()

    def _watch_parent(self, worker: Worker) -> None:
        seen = 0
        while os.getppid() == self._pid:
            # If two signals arrive together, another thread can receive both. Python then runs
            # no handler until the main thread wakes.
            if (count := self._signal_count[0]) > seen:
                seen = count
                self._stop(worker)
            time.sleep(CHECK_INTERVAL)
        worker.abort()
        logger.error("The parent process has died. Worker process %s is stopping.", os.getpid())
