"""The seats of ``--processes``. The parent keeps one process in each, and replaces it there."""

from __future__ import annotations

import contextlib
import math
import os
import time
from dataclasses import dataclass, field

from vtrr_django.domain.leasing.request import new_prefix
from vtrr_django.worker.heartbeat_file import refresh
from vtrr_django.worker.watched import WatchedProcess

MIN_RESTART_INTERVAL = 1.0
"""A process that crashes without running a job is replaced no sooner than this after its start."""

MAX_HEARTBEAT_AGE = 30.0

MAX_CRASHES = 5
"""A seat is unhealthy after this many crashes in a row, each soon after a process's start."""

CRASHING = f"A worker process has crashed {MAX_CRASHES} times in a row. See the log for the cause."


@dataclass
class ProcessSeat:
    """One of the ``--processes`` positions. If it is empty, a process starts at ``start_at``.

    ``crashes`` counts early crashes in a row. ``overlaps`` means that this is the only position,
    and that its process started beside older ones, which may hold something it needs, like a port.
    ``jobs_left`` is the part of ``--max-jobs`` that the next process inherits.
    """

    number: int
    process: WatchedProcess | None = None
    start_at: float = math.inf
    started_at: float = 0.0
    crashes: int = 0
    overlaps: bool = False
    jobs_left: int | None = None
    id: str = field(default_factory=new_prefix)

    @property
    def is_young(self) -> bool:
        return time.monotonic() - self.started_at < MAX_HEARTBEAT_AGE

    @property
    def is_loading(self) -> bool:
        return self.process is not None and not self.process.ready and self.is_young

    def count_crash(self, *, burst: bool) -> None:
        """Schedule the next start after a crash without a job. A burst eventually gives up."""
        self.crashes = self.crashes + 1 if self.is_young else 1
        if self.crashes < MAX_CRASHES or not burst:
            self.start_at = self.started_at + MIN_RESTART_INTERVAL

    def keep_heartbeat(self, heartbeat_file: str | None) -> None:
        """Update the process's file while a job holds the GIL, which is no sign of a fault."""
        process = self.process
        if heartbeat_file and process and process.is_frozen and process.ledger.running():
            refresh(f"{heartbeat_file}.{self.number}" if self.number else heartbeat_file)

    def problem(self, heartbeat_file: str | None) -> str:
        """Return why this seat is unhealthy, which stops the heartbeat file, or else ""."""
        if self.is_young:
            return CRASHING if self.crashes >= MAX_CRASHES else ""
        with contextlib.suppress(FileNotFoundError):  # It is still starting.
            written = os.stat(f"{heartbeat_file}.{self.number}").st_mtime
            if self.process and time.time() - written > MAX_HEARTBEAT_AGE:
                return f"Worker process {self.process.pid} is not responding."
        return ""
