"""A file for liveness probes. The worker updates it as long as its threads are responding."""

from __future__ import annotations

import contextlib
import os
import time
from collections.abc import Iterable
from pathlib import Path
from typing import Protocol

from vtrr_django.exceptions import ConfigurationError
from vtrr_django.execution.logs import Outage, logger

WRITE_INTERVAL = 5.0

HUNG_SECONDS = 300.0
"""How long one call to the store may take. It exceeds client timeouts and TCP's two minutes."""


class MonitoredThread(Protocol):
    """A thread that records when its current call to the store began, or infinity when idle."""

    @property
    def name(self) -> str: ...
    @property
    def busy_since(self) -> float: ...
    def is_alive(self) -> bool: ...


class HeartbeatFile:
    """A file that contains ``UNIX-TIME WORKER-ID`` and is replaced atomically."""

    def __init__(self, path: str | os.PathLike[str], worker_id: str) -> None:
        self.path = Path(os.path.realpath(path))
        self._worker_id = worker_id
        self._due = 0.0
        extra = {"worker_id": worker_id}
        self._outage = Outage(f"writing the heartbeat file {self.path}", extra)
        self._problem = ""
        self.paused = False  # True while this process's replacement writes the file.

    def create(self) -> None:
        try:
            if self.path.exists() and not self.path.is_file():
                raise ConfigurationError(
                    f"heartbeat_file: {str(self.path)!r} is not a regular file. Choose another "
                    "path."
                )
            self._write()
        except OSError as error:
            raise ConfigurationError(
                f"heartbeat_file: Cannot write to {str(self.path)!r}: {error.strerror or error}. "
                "Check that the directory exists and is writable."
            ) from error

    @property
    def due_in(self) -> float:
        return max(0.0, self._due - time.monotonic())

    def beat(self, threads: Iterable[MonitoredThread]) -> None:
        self.update(find_problem(threads, time.monotonic()))

    def update(self, problem: str) -> None:
        """Write the file unless there is a ``problem``. Log when a problem appears or ends."""
        self._due = time.monotonic() + WRITE_INTERVAL
        if problem != self._problem:
            self._problem = problem
            self._log(problem)
        if not problem and not self.paused:
            try:
                self._write()
            except OSError as error:
                self._outage.failed(error)
            else:
                self._outage.recovered()

    def _log(self, problem: str) -> None:
        extra = {"worker_id": self._worker_id}
        if problem:
            logger.error("%s The heartbeat file is no longer being updated.", problem, extra=extra)
        else:
            logger.info("The worker is responding again.", extra=extra)

    def _write(self) -> None:
        _write(self.path, self._worker_id, temporary=f"{self.path}.new")
        self._due = time.monotonic() + WRITE_INTERVAL

    def remove(self) -> None:
        with contextlib.suppress(OSError):
            self.path.unlink()


def refresh(name: str) -> None:
    """Update another process's file if that is overdue. The process itself logs any errors."""
    path = Path(os.path.realpath(name))
    with contextlib.suppress(OSError):
        if time.time() > path.stat().st_mtime + WRITE_INTERVAL:
            worker_id = path.read_text("utf-8").rstrip("\n").partition(" ")[2]
            # The process may be frozen in the middle of its own update.
            _write(path, worker_id, temporary=f"{path}.refreshed")


def _write(path: Path, worker_id: str, *, temporary: str) -> None:
    # Don't follow a symbolic link that another user may have created. Windows has no such flag.
    flags = os.O_WRONLY | os.O_CREAT | os.O_TRUNC | getattr(os, "O_NOFOLLOW", 0)
    with open(os.open(temporary, flags, 0o644), "w", encoding="utf-8") as file:
        file.write(f"{time.time():.0f} {worker_id}\n")
    os.replace(temporary, path)


def find_problem(threads: Iterable[MonitoredThread], now: float) -> str:
    """Describe the first dead or blocked thread, or return ""."""
    for thread in threads:
        if not thread.is_alive():
            return f"Thread {thread.name} has died."
        if now - thread.busy_since > HUNG_SECONDS:
            return f"Thread {thread.name} has been blocked for more than {HUNG_SECONDS:.0f} s."
    return ""
