"""Keep suspects apart if one of them may kill the whole worker.

Kubernetes kills every process of a container that runs out of memory, so a process of its own
doesn't isolate such a job. A suspect is *unexplained* unless this parent has seen it interrupted,
and survived. Those run one at a time. On its last attempt, one also has the worker to itself,
because any new job could kill it.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Collection
from typing import Final

from vtrr_django.domain.leasing.suspects import DRAIN_SECONDS, LONG_JOB_SECONDS, MAX_JOBS
from vtrr_django.worker.watched import WatchedProcess

PAUSE_SECONDS: Final = 0.5
"""How long the other processes get to notice a pause, and to start the jobs that they leased."""


class Isolation:
    """The process that runs an unexplained suspect, if there is one."""

    def __init__(self) -> None:
        self._interrupted: deque[str] = deque(maxlen=MAX_JOBS)
        self._process: WatchedProcess | None = None
        self._started_at = 0.0
        self._is_waiting = False

    @property
    def is_busy(self) -> bool:
        return self._process is not None

    def is_unexplained(self, job_id: str) -> bool:
        return job_id not in self._interrupted

    def on_start(self, process: WatchedProcess) -> None:
        """Follow the process of an unexplained suspect."""
        self._process, self._started_at = process, time.monotonic()
        self._is_waiting = process.assignment.exclusive

    def on_exit(self, process: WatchedProcess) -> None:
        """Remember the jobs that any process has left unfinished."""
        self._interrupted.extend(job.job_id for job in process.ledger.running())
        if process is self._process:
            self._process, self._is_waiting = None, False

    def update(self, processes: Collection[WatchedProcess]) -> None:
        """Pause the other processes for a last attempt, and begin it once their jobs have ended."""
        own, elapsed = self._process, time.monotonic() - self._started_at
        pauses = own is not None and own.assignment.exclusive and elapsed < LONG_JOB_SECONDS
        for process in processes:
            if not process.alone and process.paused != pauses:
                process.paused = pauses
                process.channel.send("pause", pauses)
        if own is not None and self._is_waiting and elapsed > PAUSE_SECONDS:
            self._is_waiting = elapsed < DRAIN_SECONDS and any(
                p.ledger.running() for p in processes
            )
            if not self._is_waiting:
                own.channel.send("begin")
