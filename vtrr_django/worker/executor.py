"""The threads that lease and run jobs."""

from __future__ import annotations

import math
import threading
import time
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, nullcontext
from typing import Protocol

from vtrr_django.domain.context import startup
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.locks import lock_of
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.execution.hooks import WorkerHooks, call_hook
from vtrr_django.execution.leases import Lease, LeaseTracker, count_released, drain
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.run import Runner
from vtrr_django.execution.shutdown_marks import uncounted_wait
from vtrr_django.execution.suspects import is_suspect
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.worker.fetcher import Fetcher
from vtrr_django.worker.poll_state import ExecutorState, Turn
from vtrr_django.worker.prefetch_size import PREFETCH_SECONDS, largest_size
from vtrr_django.worker.shared_store import SharedStore

SINGLES_AFTER_YIELD = 20
"""How many jobs are leased one at a time after a yield, when the next ones are probably long too.

A long job that is prefetched and released keeps its turn, so a new tenant would wait for it.
"""


class WatchingParent(Protocol):
    """A worker process's link to its parent, which can pause it. ``prefix`` starts its tokens."""

    prefix: str

    @property
    def is_paused(self) -> bool: ...
    def start(self, trackers: Sequence[LeaseTracker], watchdog: Watchdog) -> Runner: ...
    def run_executor(self, work: Callable[[], None]) -> None: ...
    def is_suspect(self, job: LeasedJob, config: QueueConfig) -> bool: ...
    def hand_over(self, lease: Lease) -> bool: ...
    def on_overdue(self, lease: Lease) -> None: ...


class Executor(threading.Thread):
    """A thread that runs jobs one at a time. Each store call saves outcomes and leases more jobs.

    The jobs leased together are a *prefetch*. Its size doubles from 1 up to :func:`largest_size`
    while it takes under half of ``PREFETCH_SECONDS``. One that exceeds ``PREFETCH_SECONDS`` is
    *broken up*: its outcomes are saved, its unstarted jobs are released, and the size returns to 1.
    The lease renewer does this if a job is still running, so a slow job barely delays the others.

    A job that may have crashed a worker gets its own process, or else the other executors wait.

    Attributes:
        tracker: The tracker of the current prefetch's queue.
        deadline: When the lease renewer should break up the prefetch.
        breaking_up: The lock that the renewer holds while it saves the prefetch. On a queue that
            counts slots, the next lease waits for it, or the store would count this slot twice.
        busy_since: When the current call to the store began, or infinity.
    """

    def __init__(
        self,
        number: int,
        *,
        fetcher: Fetcher,
        shared_stores: Mapping[LeaseTracker, SharedStore],
        runner: Runner,
        parent: WatchingParent | None,
        hooks: WorkerHooks,
        on_prefetch: Callable[[LeaseTracker], None],
        on_exit: Callable[[Executor, BaseException | None], None],
        worker_id: str,
    ) -> None:
        super().__init__(name=f"vtrr-executor-{number}", daemon=True)
        self._fetcher = fetcher
        self._shared_stores = shared_stores
        self._runner = runner
        self._parent = parent
        self._is_suspect = is_suspect if parent is None else parent.is_suspect
        self._hooks = hooks
        self._on_prefetch = on_prefetch
        self._on_exit = on_exit
        self._worker_id = worker_id
        self._state = ExecutorState()
        self._stale = True
        self._singles = 0
        self.tracker: LeaseTracker | None = None
        self.waiting: deque[Lease] = deque()
        self.running: Lease | None = None
        self.finished: deque[Lease] = deque()
        self.deadline = math.inf
        self.breaking_up = threading.Lock()
        self.busy_since = math.inf

    def run(self) -> None:
        if self._parent is None:
            self._work()
        else:
            self._parent.run_executor(self._work)

    def _work(self) -> None:
        failure: BaseException | None = None
        try:
            startup.inherit()  # Signal receivers run outside a job's context.
            while (turn := self._fetcher.next_turn(self._state)) is not None:
                self._take_turn(turn)
                self._state.has_outcomes = bool(self.finished)
        except BaseException as exc:  # noqa: BLE001 - the supervisor logs it and stops the worker
            failure = exc
        finally:
            call_hook(self._hooks.thread_exit, self._worker_id)
            self._on_exit(self, failure)

    def _take_turn(self, turn: Turn) -> None:
        with self.breaking_up if turn.queue.tracker.config.counts_slots else nullcontext():
            finished = list(drain(self.finished))
        if not finished and not turn.count:  # The lease renewer has saved the outcomes.
            return
        self.busy_since = time.monotonic()
        try:
            tracker, stale = turn.queue.tracker, turn.stale or self._stale
            if self._fetcher.burst and turn.queue.outage.failures and not finished:
                tracker.source.send_unsent(math.inf)  # The burst may end before maintenance does.
            if turn.quiet and self._is_idle(turn):
                leases = []
            elif shared := self._shared_stores.get(tracker):
                leases = shared.finish_and_lease(tracker, finished, turn.count)
            else:
                leases = tracker.finish_and_lease(finished, turn.count, stale=stale)
            if self._fetcher.burst and not leases and tracker.monitor.has_run_members:
                self._finish_batches(tracker)
        except BaseException as exc:  # noqa: BLE001 - the fetcher logs the outage
            self._stale = True
            self._fetcher.failed(turn, exc)
            return
        finally:
            self.busy_since = math.inf
        self._stale = False
        self._fetcher.succeeded(turn, len(leases), released=count_released(finished))
        if leases:
            self._run_prefetch(leases, turn)
        elif turn.count > (usual := int(tracker.config.prefetch)):
            self._state.prefetch_sizes[tracker] = usual  # The next jobs may be long.

    def _is_idle(self, turn: Turn) -> bool:
        """Return whether to skip this lease. The query also wakes other queues that have jobs."""
        own, trackers = turn.queue.tracker, [queue.tracker for queue in turn.quiet]
        try:
            with untraced(), repeatable(), own.setup.store_connections():
                idle = group.idle() if (group := own.source.group(trackers)) else set()
        finally:
            self._fetcher.end_shared_poll(turn)
        for tracker in trackers:
            if tracker is not own and tracker.name not in idle:
                self._fetcher.wake(tracker)
        return own.name in idle

    def _finish_batches(self, tracker: LeaseTracker) -> None:
        """Enqueue the batch callbacks that are due, so that a burst runs them before it ends."""
        if (queue := tracker.source.maintained) is not None:
            with tracker.setup.store_connections():
                queue.archive()
                if queue.finish_batches():
                    self._fetcher.wake()

    def _run_prefetch(self, leases: list[Lease], turn: Turn) -> None:
        self._state.ran_jobs = True
        self.tracker = tracker = turn.queue.tracker
        self.waiting.extend(leases)
        started_at = now = time.monotonic()
        if len(leases) > 1:
            self.deadline = now + PREFETCH_SECONDS
            self._on_prefetch(self.tracker)
        while self.waiting and now < self.deadline and not self._fetcher.stopping:
            try:
                self.running = lease = self.waiting.popleft()
            except IndexError:  # The lease renewer has just released it.
                break
            self._run_job(lease)
            now = time.monotonic()
            if tracker.waits_for_database:
                break
        self.running = None
        self.deadline = math.inf
        self._release_waiting()
        self._stale = now - started_at > PREFETCH_SECONDS
        if any(lease.outcome and lease.outcome.yielded for lease in leases):
            self._singles = SINGLES_AFTER_YIELD
        self._resize(leases, now - started_at, turn)

    def _run_job(self, lease: Lease) -> None:
        try:
            if not self._is_suspect(lease.job, lease.tracker.config):
                self._runner.run(lease)
            elif self._parent is None or not self._parent.hand_over(lease):
                self._run_alone(lease)
        except BaseException:  # noqa: BLE001 - not even MemoryError may stop the executor
            logger.critical(
                "Job %s was interrupted by an internal worker error. It will be reclaimed when "
                "its lease expires.",
                label(lease.job),
                exc_info=True,
                extra=lease.log_extra,
            )
        if lease.outcome is not None:
            self.finished.append(lease)

    def _run_alone(self, lease: Lease) -> None:
        prefetch = self.take_prefetch()
        lease.tracker.defer(prefetch)
        with lease.tracker.setup.store_connections():
            lease.tracker.flush()
        with ExitStack() as stack:
            with uncounted_wait(lease):
                may_run = stack.enter_context(
                    self._fetcher.alone(released=count_released(prefetch))
                )
            if may_run:
                self._runner.run(lease)
            else:
                lease.outcome = lease.release_outcome()

    def _resize(self, leases: list[Lease], seconds: float, turn: Turn) -> None:
        tracker, size = turn.queue.tracker, len(leases)
        wanted = self._state.prefetch_sizes.get(tracker, 1)
        if seconds > PREFETCH_SECONDS or self._singles:
            wanted = 1
            self._singles = max(0, self._singles - 1)
        elif size < turn.count:  # The backlog or a limit has run out, and other jobs may follow.
            wanted = min(wanted, max(int(tracker.config.prefetch), size * 2))
        elif seconds * 2 <= PREFETCH_SECONDS:
            wanted = size * 2
        most = largest_size(tracker, seconds / size, turn.queue.executors)
        if any((lock := lock_of(lease.job.options)) and lock.ordered for lease in leases):
            most = int(tracker.config.prefetch)  # The lock's next job waits for a whole prefetch.
        self._state.prefetch_sizes[tracker] = min(wanted, most)

    def _release_waiting(self) -> None:
        for lease in drain(self.waiting):
            lease.outcome = lease.release_outcome()
            self.finished.append(lease)

    @property
    def is_stuck(self) -> bool:
        running = self.running
        return running is not None and running.overdue

    def take_prefetch(self) -> list[Lease]:
        """Remove and return this thread's finished and unstarted leases, for the caller to save.

        They all belong to one queue, because an executor saves its outcomes before changing queues.
        """
        self._release_waiting()
        return list(drain(self.finished))
