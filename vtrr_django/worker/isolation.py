"""Keep suspects (jobs that may have caused a crash) apart if they may kill the whole worker.

Kubernetes kills every process of a container that runs out of memory, so a separate process doesn't
isolate such a job. A suspect is *unexplained* unless this parent saw its process die and survived.
Unexplained suspects run one at a time, and have the worker to themselves on their last attempt,
because any new job could kill them.
"""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Collection
from typing import Final

from vtrr_django.execution.suspects import DRAIN_SECONDS, LONG_JOB_SECONDS, MAX_JOBS
from vtrr_django.worker.watched import WatchedProcess

PAUSE_SECONDS: Final = 0.5
"""How long the other processes get to notice a pause, and to start the jobs that they leased."""


class Isolation:
    """Runs jobs that may have killed a whole worker one at a time, pausing others if needed."""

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
        self._process, self._started_at = process, time.monotonic()
        self._is_waiting = process.assignment.exclusive

    def on_exit(self, process: WatchedProcess) -> None:
        """Remember an exited process's running jobs, so they aren't blamed for killing a worker."""
        self._interrupted.extend(job.job_id for job in process.ledger.running())
        if process is self._process:
            self._process, self._is_waiting = None, False

    def update(self, processes: Collection[WatchedProcess]) -> None:
        """Pause ``processes`` for a crashing job's last attempt, and begin it once they're idle."""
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
