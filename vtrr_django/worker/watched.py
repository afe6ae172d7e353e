"""The parent's view of one worker process: start it, kill it, and find out why it ended."""

from __future__ import annotations

import contextlib
import math
import os
import re
import signal
import socket
import time
from collections.abc import Callable
from typing import NoReturn

from vtrr_django.domain.job import Renewal
from vtrr_django.worker.channel import Assignment, Channel, Death
from vtrr_django.worker.forked_threads import fork_with_log_listeners
from vtrr_django.worker.ledger import Ledger, Running
from vtrr_django.worker.process import SIGNALS, is_computing, kill_with_descendants

FROZEN_SECONDS = 1.0
"""A process that runs no Python code for this long is *frozen*, and can't enforce time limits."""

MIN_FREEZE = 5.0
"""A job may block other threads for half a lease, or for this long if leases are short."""

CHECK_FROZEN_SECONDS = 10.0
"""How often another process checks whether a frozen one's jobs were forced to stop."""

EXIT_SECONDS = 2.0
"""How long a process that has abandoned jobs gets to flush its logs."""

SLOT_FRAME = "vtrr_slot_"
"""The prefix of a frame name in each job's stack. The thread's ledger slot follows it."""

_CRASH_SIGNALS = {
    number
    for number in signal.Signals
    if number.name in ("SIGSEGV", "SIGABRT", "SIGBUS", "SIGILL", "SIGTRAP", "SIGFPE")
}
_THREADS_HINT = (
    " It ran jobs in several threads. If they use a library that is not thread-safe, as many for "
    "PDFs and images aren't, replace --concurrency with --processes."
)

Launch = Callable[[int, int], NoReturn]
"""Runs in a forked process, with the file descriptors of its channel and its ledger."""


class WatchedProcess:
    """A worker process. It has its own session, so its group includes the programs that it starts.

    Attributes:
        ready: It has loaded the project, and may hold leases.
        draining: It has reached --max-memory or --max-jobs, and is finishing its running jobs.
        replaced: It was told that another process writes its heartbeat file.
        paused: It was told to lease no jobs, so that a job that may cause crashes can run alone.
        done: Its worker has stopped in an orderly way.
        tainted: A job's call was interrupted, so the programs in its group may be hung.
        abandoned_at: When it stopped without waiting for all of its jobs, or infinity.
        stop_level: 1 if it was told to stop, and 2 if it was told to abort.
        lease_seconds: The shortest lease of its queues.
        stuck: The tokens of jobs that it has reported as past their hard time limit.
        forced: The tokens of jobs whose forced stop another process has noticed for it.
        excused: The tokens of all its jobs that were forced to stop, which isn't a crash.
        deaths: The dead processes whose leases it was asked to end, until it confirms that.
        alone: The id and ``group_of()`` hash of the job that it runs alone.
    """

    def __init__(self, assignment: Assignment, threads: int, launch: Launch) -> None:
        self.assignment = assignment
        self.ready = self.draining = self.replaced = self.paused = self.done = False
        self.tainted = False
        self.abandoned_at = math.inf
        self.stop_level = 0
        self.lease_seconds = math.inf
        self._is_shared = threads > 1 and assignment.job is None
        self._renewed_at = self._useful_at = self._checked_at = 0.0
        self.counts: dict[str, int] = {}
        self.stuck: set[str] = set()
        self.forced: set[str] = set()
        self.excused: set[str] = set()
        self.deaths: list[Death] = []
        self.alone: tuple[str, int] | None = None
        self.suspects: frozenset[str | int] = frozenset()
        self._frozen: list[Running] = []
        self._frozen_too_long = False
        self.ledger = Ledger(threads)
        ours, theirs = socket.socketpair()
        ours.setblocking(False)
        self.channel = Channel(ours)
        # The child unblocks these signals after replacing the parent's handlers.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, SIGNALS)
        try:
            self.pid = fork_with_log_listeners()
            if not self.pid:
                try:
                    os.setsid()
                    ours.close()  # Otherwise, its channel would stay open after the parent's death.
                    launch(theirs.detach(), self.ledger.file)
                finally:
                    os._exit(1)
        except OSError:
            self.close()
            raise
        finally:
            theirs.close()
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    def close(self) -> None:
        self.channel.socket.close()
        self.ledger.close()

    def signal(self, number: int) -> None:
        with contextlib.suppress(ProcessLookupError):
            os.kill(self.pid, number)

    def kill(self) -> None:
        kill_with_descendants(self.pid)

    def kill_group(self) -> None:
        """Kill the programs that outlived the process."""
        with contextlib.suppress(ProcessLookupError, PermissionError):
            os.killpg(self.pid, signal.SIGKILL)

    @property
    def is_frozen(self) -> bool:
        return self.ready and time.monotonic() > self.ledger.times[-1] + FROZEN_SECONDS

    def enforce_deadlines(self) -> None:
        """Kill the process if its exit is overdue, or if a job has held the GIL for too long."""
        now = time.monotonic()
        if self.stop_level == 2 and (self.done or self.is_frozen):
            self.abandoned_at = min(self.abandoned_at, now)
        if not self.stuck or any(job.token not in self.stuck for job in self.ledger.running()):
            self._useful_at = now  # Otherwise it only waits for a store that a job may lock.
        if now > min(self.abandoned_at, self._useful_at) + EXIT_SECONDS:
            self.kill()
        elif self.is_frozen and not self._frozen:
            running = self.ledger.running()
            # The margin is for a job that has only just released the GIL.
            late = [job for job in running if 0 < job.deadline < now - FROZEN_SECONDS / 2]
            late = late or [job for job in running if job.token in self.forced]
            longest = max(MIN_FREEZE, self.lease_seconds / 2) if self._is_shared else math.inf
            if late or now > self.ledger.times[-1] + longest:
                # A job can be late because another one holds the GIL.
                self._frozen = [
                    job for job in running if is_computing(self.pid, job.thread)
                ] or late
                self._frozen_too_long = not late
            if self._frozen:
                self.kill()

    def renewals(self) -> list[Renewal]:
        """Return the due renewals of a one-job process that can't renew, as the GIL is held."""
        now = time.monotonic()
        if self._is_shared or not self.is_frozen or now < self._renewed_at + self.lease_seconds / 3:
            return []
        self._renewed_at = now
        return [Renewal(job_id=job.job_id, token=job.token) for job in self.ledger.running()]

    def claim_check(self) -> bool:
        """Return whether it is time for another process to read this frozen one's stop requests."""
        now = time.monotonic()
        if (
            not self.ready
            or now < max(self.ledger.times[-1], self._checked_at) + CHECK_FROZEN_SECONDS
        ):
            return False
        self._checked_at = now
        return bool(self.ledger.running())

    def post_mortem(self, status: int, *, stopped: bool) -> tuple[Death, list[Running]]:
        """Return a report for ending this dead process's leases, and the jobs that may be to blame.

        A job can only fail if it ran alone, or was reported past its hard time limit. If the
        process was ``stopped`` from outside, its jobs are released.
        """
        running, traceback = self.ledger.running(), self.ledger.traceback()
        overdue = "The job exceeded its hard time limit, and its process was {}."
        how = describe_exit(status)
        suspects, message = running, f"Worker process {self.pid} {how}."
        reason = f"The job's process {how}."
        if status == -signal.SIGKILL:
            reason += " It may have used too much memory."
        ended = self.ledger.ended()
        if self.done or self.stop_level == 2 or (stopped and not self._frozen):
            ended = {token: runtime for token, runtime in ended.items() if runtime >= 0}
            running, suspects = [], [job for job in running if job.token in self.stuck]
            message = "" if self.done or self.stop_level == 2 else message
        elif self._frozen and self._frozen_too_long:
            suspects, reason = self._frozen, ""
            message = f"Worker process {self.pid} was killed because a job blocked all its threads."
        elif self._frozen:
            suspects, reason = self._frozen, overdue.format("killed with SIGKILL")
            event = "forced stop" if self.forced else "hard time limit"
            message = f"Worker process {self.pid} did not respond after a job's {event}."
        elif slot := re.search(rf" in {SLOT_FRAME}(\d+)$", traceback, re.MULTILINE):
            suspects = [job for job in running if job.slot == int(slot[1])]
        if self._is_shared and running and -status in _CRASH_SIGNALS:
            message += _THREADS_HINT
        interrupted = {job.token: reason if len(running) == 1 else "" for job in running}
        interrupted |= dict.fromkeys(self.stuck, overdue.format("stopped"))
        message = f"{message}\n{traceback}".strip() if self.ready else ""
        traceback = "" if self.stuck else traceback  # A stuck job must not get another job's stack.
        prefix = self.assignment.prefix
        return Death(prefix, message, traceback, interrupted, ended), suspects


def describe_exit(status: int) -> str:
    """Describe an exit status, which is negative for a signal."""
    if status >= 0:
        return f"exited with status {status}"
    names = {number.value: f" ({number.name})" for number in signal.Signals}
    return f"was killed by signal {-status}{names.get(-status, '')}"
