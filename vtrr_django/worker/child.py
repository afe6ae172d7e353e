"""A worker process's side of its link to the parent."""

from __future__ import annotations

import faulthandler
import os
import pickle
import queue
import select
import signal
import socket
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import asdict
from types import FunctionType
from typing import Any, Protocol

from vtrr_django.domain.forks import at_fork
from vtrr_django.domain.job import LeasedJob, OutcomeKind, Renewal
from vtrr_django.domain.leasing.request import new_prefix
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.execution.context import TaskContext
from vtrr_django.execution.hooks import call_hook
from vtrr_django.execution.interrupt_thread import has_interrupted_call
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import make_outcome
from vtrr_django.execution.run import Runner
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.summary import summarize
from vtrr_django.execution.suspects import ALONE, group_of, is_last_attempt, is_suspect
from vtrr_django.execution.threads import StoreThread
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.worker.channel import Assignment, Channel, Death
from vtrr_django.worker.ledger import Ledger
from vtrr_django.worker.main_thread import MainThread, why_jobs_need_another_thread
from vtrr_django.worker.process import (
    SIGNALS,
    die_with_parent,
    exit_hard,
    exit_within,
    handle_signals,
    kill_descendants,
    latest_start,
    memory_used,
)
from vtrr_django.worker.shutdown import join_all
from vtrr_django.worker.watched import SLOT_FRAME
from vtrr_django.worker.worker import Worker

BEAT_INTERVAL = 0.2
_RECOVERY_THREAD = "vtrr-recovery"
RECOVERY_SECONDS = 2.0
"""How long a start or an exit waits for the leases of a dead process to be ended."""

EXIT_SECONDS = 10.0
"""How long a process that will be replaced waits for threads that its jobs left running."""


class Recovery(Protocol):
    """Ends or renews other processes' leases, and moves a job's lease to a process of its own."""

    def end_leases(self, death: Death) -> None: ...
    def renew(self, renewal: Renewal) -> None: ...
    def accept_forced_stops(self, prefix: str) -> list[str]: ...
    def hand_over(self, job: LeasedJob, prefix: str) -> None: ...
    def adopt(self, job: LeasedJob, prefix: str) -> JobSource: ...


class ParentLink:
    """Runs a child process's worker. ``channel`` and ``ledger`` are inherited file descriptors."""

    def __init__(self, channel: int, ledger: int, threads: int) -> None:
        os.set_inheritable(channel, False)
        os.set_inheritable(ledger, False)
        self._channel = Channel(socket.socket(fileno=channel))
        self._parent = os.getppid()
        self._sending, self._asking = threading.Lock(), threading.Lock()
        self._replies: queue.SimpleQueue[float | None] = queue.SimpleQueue()
        self._trackers: Sequence[LeaseTracker] = ()
        self._max_memory: int | None = None
        self._too_large = self._is_tainted = self._draining = False
        self._handed_over = 0
        self.job_began = (0, 0)
        self._is_paused = False
        self._hold_ended = threading.Event()
        self._main_thread: MainThread | None = None
        self.ledger = Ledger(threads, ledger)
        self.suspects: frozenset[str | int] = frozenset()
        self._unread: list[tuple[Any, ...]] = []
        while not self._unread:
            self._unread = self._receive()
            if self._channel.closed:
                raise SystemExit(1)
        self.assignment: Assignment = self._unread.pop(0)[1]
        self.prefix = self.assignment.prefix

    @property
    def is_paused(self) -> bool:
        """Whether to lease nothing. Without its parent, this process would die holding the jobs."""
        return self._is_paused or not self._has_parent()

    def _has_parent(self) -> bool:
        return os.getppid() == self._parent and not self._channel.closed

    def run(self, worker: Worker, recovery: Recovery, max_memory: int | None) -> None:
        """Run the worker, or the assigned job. Return only if no job is still running."""
        self._worker, self._recovery, self._max_memory = worker, recovery, max_memory
        worker.parent, worker.replace, assignment = self, None, self.assignment
        worker.max_jobs = assignment.max_jobs or worker.max_jobs
        worker.worker_id = worker.worker_id or new_worker_id(assignment.place)
        if assignment.job is not None:
            job, worker.worker_id = pickle.loads(assignment.job)  # noqa: S301 - from a sibling
            worker.sources = (recovery.adopt(job, self.prefix),)
            worker.concurrency, worker.burst, worker.max_jobs = 1, True, 1
        if assignment.job is not None or assignment.stopped:
            worker.heartbeat_file = None
        if assignment.stopped:
            worker.stop()
        handle_signals(lambda number: worker.stop())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, SIGNALS)
        die_with_parent()
        faulthandler.enable(self.ledger.file, all_threads=False)
        at_fork(after_in_child=faulthandler.disable)
        self._handle([*self._unread, *self._receive(0.0)])
        threading.Thread(target=self._listen, name="vtrr-parent", daemon=True).start()
        _wait_for_recoveries()  # A reclaim would count a timeout for every job.
        if self._may_lend_main_thread():
            self._main_thread = MainThread()
            self._main_thread.serve(self._supervise)
        else:
            self._supervise()

    def _may_lend_main_thread(self) -> bool:
        if self._worker.concurrency > 1:
            return False
        if (reason := why_jobs_need_another_thread()) and self.assignment.first:
            logger.info(
                "Jobs will not run on the main thread, because the project %s. A soft time limit "
                "cannot interrupt their blocking calls.",
                reason,
            )
        return not reason

    def _supervise(self) -> None:
        summary, assignment = self._worker.run(), self.assignment
        _wait_for_recoveries()
        abandoned = bool(summary.stuck or summary.aborted)
        self._send("counts", self._counts())
        max_jobs = self._worker.max_jobs
        jobs_left = None if max_jobs is None else max(max_jobs - summary.jobs, 0)
        if self._is_tainted:
            self._send("tainted", jobs_left)
        needs_replacing = self._too_large or (self._is_tainted and jobs_left != 0)
        self._send("done", abandoned, needs_replacing)
        if abandoned:
            kill_descendants(os.getpid())
            exit_hard(0)
        if assignment.number or assignment.job or self._too_large or self._is_tainted:
            exit_within(EXIT_SECONDS)

    def start(self, trackers: Sequence[LeaseTracker], watchdog: Watchdog) -> Runner:
        self._trackers = trackers
        self.ledger.beat()
        self._send("ready", min(tracker.config.lease_seconds for tracker in trackers))
        if self.assignment.on_hold or self.assignment.exclusive:
            self._hold_ended.wait()
        return _RecordingRunner(self, watchdog, self._main_thread)

    def run_executor(self, work: Callable[[], None]) -> None:
        if self._main_thread is None:
            work()
        else:
            self._main_thread.run_executor(work)

    def on_overdue(self, lease: Lease) -> None:
        if lease.forced:
            self._send("excused", lease.job.token)
        self._send("stuck", lease.job.token)

    def after_job(self, lease: Lease) -> None:
        """Have this process replaced, if the job has left it unfit for others."""
        if self._main_thread is not None and has_interrupted_call():
            # The call's program or thread may still run, and its reply could reach another job.
            self._is_tainted = True
            logger.warning(
                "The soft time limit of job %s interrupted a call. Its process is replaced, which "
                "also ends any threads and programs that earlier jobs have left running.",
                label(lease.job),
                extra=lease.log_extra,
            )
            # The parent kills the rest of the group, once their owners could close them at exit.
            kill_descendants(os.getpid(), after=self.job_began)
            self._worker.drain()
        if self._max_memory and not self._too_large and (used := memory_used()) > self._max_memory:
            self._too_large = True
            message = "Worker process %s uses %d MB, which exceeds --max-memory."
            logger.warning(message, os.getpid(), used >> 20)
            self._worker.drain()

    def is_suspect(self, job: LeasedJob, config: QueueConfig) -> bool:
        known = self.suspects and (job.id in self.suspects or group_of(job) in self.suspects)
        return bool(known or is_suspect(job, config)) and self.assignment.job is None

    def hand_over(self, lease: Lease) -> bool:
        """Run a job in a new process, or snooze it. Return False if the parent can't start one."""
        job, tracker, prefix = lease.job, lease.tracker, new_prefix()
        pickled = pickle.dumps((job, tracker.worker_id))
        request = pickled, (job.id, group_of(job)), prefix
        with self._asking:
            if is_suspect(job, tracker.config):
                self._send("suspect", *request, is_last_attempt(job, tracker.config))
            else:
                self._send("isolate", *request)
            delay = self._replies.get()
            self._handed_over += delay is not None
        if delay is None:
            return False
        if delay:
            lease.outcome = make_outcome(OutcomeKind.SNOOZE, lease, delay=delay, reason=ALONE)
            return True
        logger.info("Job %s will run alone in a new process.", label(job), extra=lease.log_extra)
        tracker.drop(lease, None)
        self._in_thread(self._recovery.hand_over, job, prefix)
        return True

    def _send(self, *message: Any) -> None:
        with self._sending:
            self._channel.send(*message)

    def _receive(self, seconds: float = BEAT_INTERVAL) -> list[tuple[Any, ...]]:
        poller = select.poll()
        poller.register(self._channel.socket, select.POLLIN)
        poller.poll(1000 * seconds)
        return list(self._channel.receive())

    def _counts(self) -> dict[str, int]:
        counts = asdict(summarize(self._trackers))
        del counts["aborted"]
        return counts

    def _listen(self) -> None:
        sent = self._counts()
        while self._has_parent():
            self.ledger.beat()
            self._handle(self._receive())
            if (counts := self._counts()) != sent:  # A crash would lose unsent counts.
                self._send("counts", sent := counts)
            if not self._draining and self._leaves_threads_idle():
                self._draining = True
                self._send("draining")
        if self.assignment.is_only:
            kill_descendants(os.getpid())
            os.killpg(0, signal.SIGKILL)
        self._handle([("abort",)])
        logger.error("The parent process has died. Worker process %s is stopping.", os.getpid())

    def _leaves_threads_idle(self) -> bool:
        """Return whether this process is due to be replaced, and only some threads are busy."""
        worker = self._worker
        max_jobs = worker.max_jobs if self.assignment.number and not worker.burst else None
        is_spent = max_jobs is not None and sum(self.ledger.started) + self._handed_over >= max_jobs
        return (self._too_large or is_spent) and 0 < len(self.ledger.running()) < worker.concurrency

    def _handle(self, messages: list[tuple[Any, ...]]) -> None:  # noqa: C901 - one case for each
        for message in messages:
            match message:
                case ("suspects", suspects):
                    self.suspects = suspects
                case ("pause", paused):
                    self._is_paused = paused
                    self._worker.wake()
                case ("reply", delay):
                    self._replies.put(delay)
                case ("stop",):
                    self._worker.stop()
                case ("abort",):
                    self._worker.abort()
                case ("replaced", replaced) if self._worker.heartbeat:
                    self._worker.heartbeat.paused = replaced
                case ("recover", death):
                    self._in_thread(self._recover, death)
                case ("renew", renewal):
                    self._in_thread(self._recovery.renew, renewal)
                case ("check", prefix):
                    self._in_thread(self._check_frozen, prefix)
            if message[0] in ("begin", "stop", "abort"):
                self._hold_ended.set()

    def _recover(self, death: Death) -> None:
        self._recovery.end_leases(death)
        self._send("recovered", death.prefix)
        self._worker.wake()

    def _check_frozen(self, prefix: str) -> None:
        if tokens := self._recovery.accept_forced_stops(prefix):
            self._send("forced", prefix, tokens)

    def _in_thread(self, function: Callable[..., None], *arguments: Any) -> None:
        """Call a function in a new thread with its own connections, because the store may block."""
        hooks = self._worker.hooks

        def call() -> None:
            call_hook(hooks.before_store, "")
            function(*arguments)
            call_hook(hooks.thread_exit, "")

        StoreThread(target=call, name=_RECOVERY_THREAD, daemon=True).start()


def _wait_for_recoveries() -> None:
    join_all(
        [one for one in threading.enumerate() if one.name == _RECOVERY_THREAD], RECOVERY_SECONDS
    )


class _RecordingRunner(Runner):
    """Runs jobs, and records each start, deadline and end in memory shared with the parent."""

    def __init__(
        self, link: ParentLink, watchdog: Watchdog, main_thread: MainThread | None
    ) -> None:
        super().__init__(watchdog)
        self._link, self._ledger, self._main_thread = link, link.ledger, main_thread
        self._slots: dict[int, tuple[int, int, Callable[..., None]]] = {}

    def run(self, lease: Lease) -> None:
        slot, thread, run = self._slots.get(threading.get_ident()) or self._new_slot()
        self._ledger.start(slot, thread, lease)
        try:
            run(self, lease)
        finally:
            self._ledger.end(slot, lease)
        self._link.after_job(lease)

    def _new_slot(self) -> tuple[int, int, Callable[..., None]]:
        """Give this thread a copy of ``Runner.run`` whose name identifies it in a crash's stack."""
        with self._lock:
            slot = len(self._slots)
            code = Runner.run.__code__.replace(co_name=f"{SLOT_FRAME}{slot}")
            found = slot, threading.get_native_id(), FunctionType(code, Runner.run.__globals__)
            return self._slots.setdefault(threading.get_ident(), found)

    def run_with_limits(self, lease: Lease, context: TaskContext) -> object:
        slot, limit = self._slots[threading.get_ident()][0], context.runnable.time_limit
        if limit:
            self._ledger.times[slot] = time.monotonic() + limit
        if self._main_thread is not None:
            self._link.job_began = latest_start() if context.runnable.soft_time_limit else (0, 0)
        try:
            return super().run_with_limits(lease, context)
        finally:
            if limit:
                self._ledger.times[slot] = 0.0
            if self._main_thread is not None:
                self._main_thread.after_job()
