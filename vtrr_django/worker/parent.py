"""The parent process, which runs no jobs but starts, watches and replaces worker processes.

It never uses a store. When a process dies, another one ends its leases, so that the project's
logging and signal receivers apply and an outage cannot block the parent.
"""

from __future__ import annotations

import contextlib
import math
import os
import select
import signal
import time
from collections import Counter
from dataclasses import dataclass
from typing import Any

from vtrr_django.domain.leasing.request import new_prefix
from vtrr_django.exceptions import WorkerError
from vtrr_django.execution.logs import logger
from vtrr_django.execution.summary import WorkerSummary
from vtrr_django.execution.suspects import Suspects
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.worker.channel import Assignment, Death
from vtrr_django.worker.exits import Exit, Verdict
from vtrr_django.worker.frozen import FrozenProcesses
from vtrr_django.worker.heartbeat_file import HeartbeatFile
from vtrr_django.worker.isolation import Isolation
from vtrr_django.worker.ledger import Running
from vtrr_django.worker.seats import CRASHING, MAX_CRASHES, ProcessSeat
from vtrr_django.worker.signals import Signals
from vtrr_django.worker.watched import Launch, WatchedProcess, describe_exit

CHECK_INTERVAL = 0.1

OVERLAP_RETRY_SECONDS = 30.0
"""With one process, how often to retry a replacement that can't start while old ones run."""

IN_PLACE_SECONDS = 600.0
"""After a process fails to start, suspect jobs get no process of their own for this long."""


@dataclass(kw_only=True)
class ParentOptions:
    """The options of ``vtrr_worker`` that concern the parent."""

    processes: int = 1
    concurrency: int = 1
    burst: bool = False
    max_jobs: int | None = None
    worker_id: str | None = None
    heartbeat_file: str | None = None
    shutdown_timeout: float | None = None
    may_fork: bool = False


class LoadsOnlyOnceError(WorkerError):
    """A second process could not load the project, so the worker must fork. No job has started."""


class Parent:
    """Keeps ``--processes`` worker processes running, and starts extra ones to run a job alone.

    With ``reaps_orphans``, it also collects the exit status of children that it didn't start.
    """

    def __init__(
        self, options: ParentOptions, launch: Launch, *, reaps_orphans: bool = False
    ) -> None:
        self._options, self._launch, self._reaps_orphans = options, launch, reaps_orphans
        numbers = range(1, options.processes + 1) if options.processes > 1 else [0]
        self._seats = [ProcessSeat(number) for number in numbers]
        self._seats[0].start_at = 0.0  # The others wait, so that errors are reported once.
        self._processes: dict[int, WatchedProcess] = {}
        self._suspects = Suspects()
        self._isolation = Isolation()
        self._frozen = FrozenProcesses(self._start)
        self._deaths: list[Death] = []
        self._signals = Signals(self._stop, self._forward, options.shutdown_timeout)
        self._counts: Counter[str] = Counter()
        self._loaded = self._stopping = self._must_fork = False
        self._on_hold = options.may_fork and options.processes > 1
        self._status = 0
        self._revisit_at: float | None = None
        self._alone_from = 0.0

    def run(self) -> WorkerSummary:
        """Run until a signal arrives or a burst ends. Return the sum of the workers' summaries."""
        heartbeat, path, received = None, self._options.heartbeat_file, self._signals.received
        with contextlib.ExitStack() as stack:
            if path is not None and len(self._seats) > 1:
                heartbeat = HeartbeatFile(path, self._options.worker_id or new_worker_id())
                heartbeat.create()
            for suffix in {"", *(f".{p.number}" for p in self._seats if p.number)} if path else ():
                stack.callback(HeartbeatFile(f"{path}{suffix}", "").remove)
            stack.enter_context(self._signals.handled())
            stack.callback(self._kill_all)
            while len(received) < 3 and self._step():
                if heartbeat is not None and not heartbeat.due_in:
                    heartbeat.update(self._heartbeat_problem())
                self._wait()
        if len(received) > 1 or self._status:
            raise SystemExit(self._status or 128 + received[-1])
        if self._must_fork and not received:
            raise LoadsOnlyOnceError
        if self._options.burst and any(seat.crashes >= MAX_CRASHES for seat in self._seats):
            raise WorkerError(CRASHING)
        return WorkerSummary(aborted=False, **self._counts)

    def _forward(self, number: int) -> None:
        """Forward a signal to the worker processes. If the project doesn't handle it, they exit."""
        for process in list(self._processes.values()):
            has_handlers = process.ready and not process.assignment.stopped
            if has_handlers or not self._loaded:
                process.signal(number)

    def _stop(self) -> None:
        """Stop the processes. Those that are ready get a message, as a job could see a signal."""
        self._stopping = True
        for process in list(self._processes.values()):
            if not (process.ready or process.assignment.stopped):
                process.signal(signal.SIGTERM)

    def _step(self) -> bool:
        """Run one round of supervision. Return False when no process is running or due to start."""
        for process in list(self._processes.values()):
            self._read(process)
            process.enforce_deadlines()
        self._reap()
        for seat in self._seats:
            self._fill(seat)
            seat.keep_heartbeat(self._options.heartbeat_file)
        will_start = any(seat.start_at < math.inf for seat in self._seats)
        self._end_hold()
        self._isolation.update(self._processes.values())
        self._tell_processes()
        self._assign_leases(will_start=will_start)
        if self._processes or will_start:
            return True
        # A process that ran a job alone or was draining may have outlived the burst's others.
        options = self._options
        if self._revisit_at is None or self._stopping or options.max_jobs or not options.burst:
            return False
        self._seats[0].start_at, self._revisit_at = self._revisit_at, None
        return True

    def _wait(self) -> None:
        channels = [process.channel for process in self._processes.values()]
        poller = select.poll()
        poller.register(self._signals.wakeups, select.POLLIN)
        for channel in channels:
            if not channel.closed:
                writable = select.POLLOUT if channel.unsent else 0
                poller.register(channel.socket, select.POLLIN | writable)
        exiting = any(channel.closed for channel in channels)
        poller.poll(1000 * CHECK_INTERVAL / (20 if exiting else 1))
        self._signals.clear_wakeups()

    def _start(self, **details: Any) -> WatchedProcess | None:
        assignment = Assignment(
            **{"prefix": new_prefix(), "on_hold": self._on_hold, **details},
            is_only=len(self._seats) == 1,
        )
        try:
            process = WatchedProcess(assignment, self._options.concurrency, self._launch)
        except OSError as error:  # The other processes can continue.
            logger.error("Could not start a worker process: %s", error)
            return None
        self._processes[process.pid] = process
        process.channel.send("assignment", assignment)
        return process

    def _fill(self, seat: ProcessSeat) -> None:
        if self._stopping:
            seat.start_at = math.inf
            return
        if seat.process and seat.process.draining and self._has_room_to_drain():
            seat.start_at, seat.crashes = 0.0, 0
        is_unblocked = seat.overlaps and not self._processes and seat.start_at < math.inf
        if is_unblocked or seat.start_at <= time.monotonic():
            seat.start_at, seat.started_at = math.inf, time.monotonic()
            seat.overlaps = len(self._seats) == 1 and bool(self._processes)
            seat.process = self._start(
                number=seat.number,
                first=not self._loaded,
                max_jobs=seat.jobs_left,
                place=seat.id,
            )
            seat.jobs_left = None
            if seat.process is None:
                seat.count_crash(burst=self._options.burst)

    def _has_room_to_drain(self) -> bool:
        """Return whether at most ``--processes`` replaced processes are still finishing jobs."""
        others = set(self._processes.values()) - {seat.process for seat in self._seats}
        return sum(process.draining for process in others) <= len(self._seats)

    def _end_hold(self) -> None:
        """Let jobs start when every process has loaded the project, or is taking too long."""
        if self._on_hold and self._loaded and not self._stopping:
            self._on_hold = any(seat.is_loading for seat in self._seats)
            for process in () if self._on_hold else self._processes.values():
                process.channel.send("begin")

    def _tell_processes(self) -> None:
        suspects = self._suspects.names(time.monotonic())
        working = {p.number: p.process for p in self._seats if p.process and p.process.ready}
        for process in self._processes.values():
            process.channel.flush()
            replaced = working.get(process.assignment.number, process) is not process
            if process.draining and process.replaced != replaced:
                process.replaced = replaced
                process.channel.send("replaced", replaced)
            if process.suspects != suspects:
                process.suspects = suspects
                process.channel.send("suspects", suspects)
            level = 2 if self._signals.should_abort else int(self._stopping)
            if process.stop_level < level:
                process.stop_level = level
                process.channel.send("stop" if level == 1 else "abort")

    def _assign_leases(self, *, will_start: bool) -> None:
        """Have a healthy process renew the leases of hung processes, and end those of dead ones."""
        responding = [process for process in self._processes.values() if not process.is_frozen]
        able = [p.process for p in self._seats if p.process and p.process in responding]
        able = able or [p for p in responding if p.ready and not (p.done or p.assignment.stopped)]
        helper = max(able, key=lambda process: process.ready, default=None)
        self._frozen.update(list(self._processes.values()), helper)
        if not self._deaths:
            return
        if not responding and not will_start:  # Another process could hold a port that it needs.
            helper = self._start(stopped=True)
        if helper is not None:
            helper.deaths += self._deaths
            for death in self._deaths:
                helper.channel.send("recover", death)
            self._deaths = []

    def _read(self, process: WatchedProcess) -> None:
        for name, *arguments in process.channel.receive():
            getattr(self, f"_on_{name}")(process, *arguments)

    def _on_ready(self, process: WatchedProcess, lease_seconds: float) -> None:
        process.ready, process.lease_seconds = True, lease_seconds
        if not self._loaded:
            self._loaded = True
            for seat in self._seats[1:]:
                seat.start_at = 0.0

    def _on_counts(self, process: WatchedProcess, counts: dict[str, int]) -> None:
        process.counts = counts

    def _on_recovered(self, process: WatchedProcess, prefix: str) -> None:
        process.deaths = [death for death in process.deaths if death.prefix != prefix]

    def _on_excused(self, process: WatchedProcess, token: str) -> None:
        process.excused.add(token)

    def _blame(self, process: WatchedProcess, jobs: list[Running]) -> None:
        """Record that one of ``jobs`` has ended its process, unless a forced stop explains that."""
        if not any(job.token in process.excused for job in jobs):
            self._suspects.crashed([(job.job_id, job.group) for job in jobs], time.monotonic())

    def _on_stuck(self, process: WatchedProcess, token: str) -> None:
        process.stuck.add(token)
        self._blame(process, [job for job in process.ledger.running() if job.token == token])
        if seat := self._vacate(process):
            seat.start_at = 0.0
            ending = [one for one in self._processes.values() if one.stuck and not one.alone]
            for oldest in ending[: -len(self._seats) - 1]:  # They must not use up the memory.
                oldest.channel.send("abort")

    def _on_forced(self, process: WatchedProcess, prefix: str, tokens: list[str]) -> None:
        for other in self._processes.values():
            if other.assignment.prefix == prefix:
                other.forced.update(tokens)
                other.excused.update(tokens)

    def _on_draining(self, process: WatchedProcess) -> None:
        if not self._has_room_to_drain():
            logger.warning(
                "Worker process %s cannot be replaced yet, because %d older processes are still "
                "finishing their jobs. Consider a higher --max-memory or --max-jobs.",
                process.pid,
                len(self._seats) + 1,
            )
        process.draining = True
        self._revisit_at = self._revisit_at or 0.0

    def _on_tainted(self, process: WatchedProcess, jobs_left: int | None) -> None:
        process.tainted = True
        for seat in self._seats:
            if seat.process is process:
                seat.jobs_left = jobs_left

    def _on_done(self, process: WatchedProcess, abandoned: bool, replace: bool) -> None:
        process.done = True
        process.abandoned_at = time.monotonic() if abandoned else math.inf
        if seat := self._vacate(process):
            seat.crashes = 0
            if replace or (seat.number and not self._options.burst):
                seat.start_at = 0.0

    def _on_suspect(
        self, process: WatchedProcess, job: bytes, alone: tuple[str, int], prefix: str, last: bool
    ) -> None:
        """Run a job with expired leases in its own process. ``last`` means its last attempt."""
        unexplained = self._isolation.is_unexplained(alone[0])
        self._on_isolate(
            process, job, alone, prefix, unexplained=unexplained, exclusive=unexplained and last
        )

    def _on_isolate(
        self,
        process: WatchedProcess,
        job: bytes,
        alone: tuple[str, int],
        prefix: str,
        *,
        unexplained: bool = False,
        exclusive: bool = False,
    ) -> None:
        """Start a process for one pickled job, or reply with a delay.

        ``alone`` is its id and ``group_of()`` hash. ``unexplained`` jobs may have killed a whole
        worker, so they run one at a time. An ``exclusive`` job also pauses the other processes.
        """
        now, delay, started = time.monotonic(), 0.0, None
        groups = [other.alone[1] for other in self._processes.values() if other.alone]
        has_room = alone[1] not in groups and len(groups) <= len(self._seats)
        if now < self._alone_from:
            process.channel.send("reply", None)
            return
        if has_room and not (self._stopping or (unexplained and self._isolation.is_busy)):
            started = self._start(prefix=prefix, job=job, exclusive=exclusive)
        if started is None:
            delay = self._suspects.postpone(alone[1], now)
        else:
            started.alone = alone
            if unexplained:
                self._isolation.on_start(started)
        self._revisit_at = max(self._revisit_at or 0.0, now + delay)
        process.channel.send("reply", delay)

    def _vacate(self, process: WatchedProcess) -> ProcessSeat | None:
        seat = next((seat for seat in self._seats if seat.process is process), None)
        if seat is not None:
            seat.process = None
        return seat

    def _reap(self) -> None:
        for wanted in [-1] if self._reaps_orphans else list(self._processes):
            with contextlib.suppress(ChildProcessError):  # No child is left.
                while (ended := os.waitpid(wanted, os.WNOHANG))[0]:
                    if process := self._processes.pop(ended[0], None):
                        self._on_exit(process, os.waitstatus_to_exitcode(ended[1]))
                        process.close()

    def _on_exit(self, process: WatchedProcess, status: int) -> None:
        self._read(process)
        self._counts.update(process.counts)
        self._isolation.on_exit(process)
        if not process.assignment.stopped:
            self._deaths += process.deaths
        if process.done and process.abandoned_at == math.inf:
            if process.tainted:
                process.kill_group()
            if process.alone and process.ledger.ended():
                self._suspects.survived(*process.alone)
            elif process.alone:  # It was stopped before its job started.
                self._deaths.append(Death(process.assignment.prefix, "", "", {}, {}))
            return
        process.kill_group()
        death, suspects = process.post_mortem(status, stopped=self._signals.caused(status))
        self._blame(process, suspects)
        if death.interrupted:
            self._revisit_at = self._revisit_at or 0.0
        if (process.ready or process.alone) and (process.stuck or not process.done):
            self._deaths.append(death)
        if not process.done:
            self._on_crash(process, status, len(death.interrupted) - len(process.stuck))

    def _on_crash(self, process: WatchedProcess, status: int, running: int) -> None:
        """Handle the unexpected end of a process that had ``running`` jobs.

        A negative ``status`` is the number of the signal that killed it.
        """
        seat = self._vacate(process)
        self._counts.update(jobs=running, died=running)
        if self._stopping:
            return
        if self._loaded and not process.ready:
            logger.error("Worker process %s %s while starting.", process.pid, describe_exit(status))
            # A process for running a suspect alone would not start either.
            self._alone_from = time.monotonic() + IN_PLACE_SECONDS
        if -status in self._signals.forwarded:  # That signal was meant for the whole command.
            self._fail(status)
        elif seat is not None:  # Otherwise, it was an extra process or had been replaced.
            ended = Exit(
                was_killed=status < 0,
                was_ready=process.ready,
                had_jobs=bool(running),
                started_beside_older=seat.overlaps,
                was_last=len(self._seats) == 1 and not self._processes,
                any_was_ready=self._loaded,
                may_fork=self._on_hold,
            )
            self._replace(seat, ended.verdict(), status)

    def _replace(self, seat: ProcessSeat, verdict: Verdict, status: int) -> None:
        """Schedule the next process of an empty seat, or stop the worker."""
        match verdict:
            case Verdict.FATAL:
                self._fail(status)
            case Verdict.MUST_FORK:
                self._must_fork = True
                self._stop()
            case Verdict.BLOCKED:
                logger.warning(
                    "If the project binds a port or takes a lock, no new jobs will start until the "
                    "older processes have ended. To avoid that, use --start-method=fork."
                )
                seat.start_at = time.monotonic() + OVERLAP_RETRY_SECONDS
            case Verdict.DURING_JOB:
                seat.start_at = 0.0
            case Verdict.WITHOUT_JOB:
                seat.count_crash(burst=self._options.burst)

    def _fail(self, status: int) -> None:
        """Stop the worker, and exit with a process's status in the form that a shell reports."""
        self._status = status if status >= 0 else 128 - status
        self._stop()

    def _kill_all(self) -> None:
        for process in self._processes.values():
            process.kill()
            os.waitpid(process.pid, 0)
            process.kill_group()
            process.close()

    def _heartbeat_problem(self) -> str:
        problems = (seat.problem(self._options.heartbeat_file) for seat in self._seats)
        return next(filter(None, problems), "")
