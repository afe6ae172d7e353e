"""Start a worker's threads, monitor them and stop them."""

from __future__ import annotations

import enum
import math
import queue
import sys
import threading
import time
from collections.abc import Callable, Sequence
from contextlib import nullcontext
from functools import partial

from vtrr_django.exceptions import WorkerError
from vtrr_django.execution import shared_loop
from vtrr_django.execution.hooks import WorkerHooks, call_hook
from vtrr_django.execution.leases import Lease, LeaseTracker, RunnerSetup
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.maintenance import MAX_FIRING_SECONDS, MaintenanceThread
from vtrr_django.execution.run import Runner
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.store_threads import StoreThreads, group_by_store
from vtrr_django.execution.summary import summarize
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.worker.busy_poller import BusyPoller, RivalQueues
from vtrr_django.worker.executor import Executor, WatchingParent
from vtrr_django.worker.fetcher import Fetcher
from vtrr_django.worker.heartbeat_file import HeartbeatFile, MonitoredThread
from vtrr_django.worker.shared_store import SharedStore, share_stores
from vtrr_django.worker.shutdown import Flusher, join_all, release_leases
from vtrr_django.worker.slow_prefetches import SlowPrefetches

PROGRESS_INTERVAL = 10.0
START_SECONDS = 1.0
FIRST_RECLAIM_SECONDS = 2.0
JOIN_SECONDS, JOIN_ABORTED_SECONDS = 5.0, 0.5
MAX_WAIT = 0.1 if sys.platform == "win32" else math.inf
"""On Windows, Ctrl-C doesn't interrupt a wait, and is only handled afterwards."""


class Notice(enum.Enum):
    """A message to the supervisor."""

    STOP = "stop"
    DRAIN = "drain"
    ABORT = "abort"
    STUCK = "stuck"
    EXITED = "exited"


class Supervisor:
    """Manages the threads of one ``Worker.run()`` call.

    Messages arrive in ``mailbox``, which unlike a lock or an Event is safe in a signal handler.
    ``aborted`` means that the run ended without waiting for its jobs, and ``needs_restart`` that a
    job exceeded its hard time limit and no stop was requested.
    """

    def __init__(
        self,
        sources: Sequence[JobSource],
        fetcher: Fetcher,
        *,
        worker_id: str,
        hooks: WorkerHooks,
        skips_queues_without_tasks: bool,
        concurrency: int,
        burst: bool,
        replace_grace: float,
        is_replaceable: bool,
        heartbeat: HeartbeatFile | None,
        parent: WatchingParent | None,
    ) -> None:
        self.fetcher = fetcher
        self.mailbox: queue.SimpleQueue[Notice] = queue.SimpleQueue()
        self._burst = burst
        self._replace_grace = replace_grace
        self._heartbeat = heartbeat
        self._parent = parent
        self._worker_id = worker_id
        self._extra = {"worker_id": worker_id}
        self._shared_stores: dict[LeaseTracker, SharedStore] = {}
        for source, shared in zip(sources, share_stores(sources, hooks), strict=True):
            setup = RunnerSetup(
                store_connections=partial(shared.borrow, hooks) if shared else nullcontext,
                on_wait=partial(fetcher.on_wait, len(fetcher.queues)),
                end_process=self._on_overdue if is_replaceable else None,
                is_stopping=lambda: fetcher.stopping,
                other_queues=RivalQueues(fetcher) if len(sources) > 1 else None,
            )
            tracker = LeaseTracker(source, worker_id, hooks, setup, parent.prefix if parent else "")
            tracker.slots = concurrency
            tracker.takes_jobs = not skips_queues_without_tasks or source.has_tasks
            if shared:
                self._shared_stores[tracker], tracker.monitor.guard = shared, shared.for_monitors
            fetcher.add(tracker)
        self.trackers = trackers = [queue.tracker for queue in fetcher.queues]
        fetcher.is_paused = lambda: parent is not None and parent.is_paused
        watchdog = Watchdog(self._on_overdue, hooks, self._worker_id)
        runner = Runner(watchdog) if parent is None else parent.start(trackers, watchdog)
        self._stores = group_by_store(trackers)
        for store in self._stores:
            if store[0] in self._shared_stores and not burst:
                fetcher.poll_together(store)
        self._executors = [
            Executor(
                number,
                fetcher=fetcher,
                shared_stores=self._shared_stores,
                runner=runner,
                parent=parent,
                hooks=hooks,
                on_prefetch=self._on_prefetch,
                on_exit=self._on_exit,
                worker_id=self._worker_id,
            )
            for number in range(concurrency)
        ]
        self._watchers: list[Watchdog | BusyPoller] = [watchdog]
        if len(trackers) > 1:
            self._watchers += [BusyPoller(store, fetcher) for store in self._stores]
        self._threads = [self._store_threads(store) for store in self._stores]
        self._slow_prefetches = [
            SlowPrefetches(one, fetcher, self._executors) for one in self._threads
        ]
        self._flushers: list[Flusher] = []
        self._exited: set[Executor] = set()
        self._overdue: list[Lease] = []
        self._failure: BaseException | None = None
        self._stop_requested = False
        self._starting: threading.Thread | None = None
        self._deadline = math.inf
        self._reported = (0, 0, time.monotonic())
        self.aborted = False

    @property
    def needs_restart(self) -> bool:
        """Whether a job is stuck. The run can end before that job's notice has been handled."""
        return bool(self._overdue) and not self._stop_requested

    def run(self) -> None:
        interrupted = False
        try:
            while True:
                try:
                    for threads in self._threads:
                        threads.start(self._start)
                    self._start(*self._watchers)
                    self._wait_for_first_reclaim()
                    self._wait_for_schedules(FIRST_RECLAIM_SECONDS)
                    self._start(*self._executors)
                    self._supervise()
                    self._flush()
                    self._wait_for_schedules(MAX_FIRING_SECONDS)
                    break
                except KeyboardInterrupt:  # No signal handlers are installed.
                    self.fetcher.stopping = True
                    self.mailbox.put(Notice.ABORT if interrupted else Notice.STOP)
                    interrupted = True
        finally:
            self._stop_threads()
            for lease in self._overdue:
                shared_loop.replace_if_blocked_by(lease.job)
        if interrupted:
            raise KeyboardInterrupt
        if self._failure is not None:
            raise WorkerError(
                "A worker thread crashed because of an internal error."
            ) from self._failure

    def _store_threads(self, trackers: Sequence[LeaseTracker]) -> StoreThreads:
        maintenance = MaintenanceThread(trackers, self._run_step)
        maintenance.final_steps = ("archive", "measure", "inventory")
        if not self._burst:
            return StoreThreads(trackers, maintenance=maintenance, on_jobs=self.fetcher.on_jobs)
        # A burst may end before its first scheduled prune, and must run the callbacks that are due.
        maintenance.final_steps = (*maintenance.final_steps, "prune")
        maintenance.ready_after = "finish"
        for tracker in trackers:
            if tracker.source.contact is not None:
                tracker.source.contact.assume()
        return StoreThreads(trackers, maintenance=maintenance)

    # Other threads call the next four methods.

    def _run_step(self, source: JobSource, step: Callable[[], int]) -> None:
        with self.fetcher.background_call():
            if step():
                self.fetcher.wake(next(one for one in self.trackers if one.source is source))

    def _on_prefetch(self, tracker: LeaseTracker) -> None:
        for prefetches in self._slow_prefetches:
            prefetches.watch_prefetch(tracker)

    def _on_exit(self, executor: Executor, failure: BaseException | None) -> None:
        if failure is not None:
            self._failure = failure
            logger.critical(
                "Worker thread %s crashed because of an internal error. The worker is stopping.",
                executor.name,
                exc_info=failure,
                extra=self._extra,
            )
        self._exited.add(executor)
        self.mailbox.put(Notice.EXITED)

    def _on_overdue(self, lease: Lease) -> None:
        lease.tracker.drop(lease, "stuck")
        self._overdue.append(lease)
        if self._parent is not None:
            self._heartbeat = None  # The replacement writes it.
            lease.tracker.ending.add(lease)
            self._parent.on_overdue(lease)
        logger.error(
            "Job %s %s. Its thread cannot be stopped, so this process will take no new jobs, and "
            "will end when its other jobs have finished.",
            label(lease.job),
            "was forced to stop" if lease.forced else "exceeded its hard time limit",
            extra=lease.log_extra,
        )
        self.mailbox.put(Notice.STUCK)

    def _start(self, *threads: threading.Thread) -> None:
        for thread in threads:
            if thread is self._starting:
                # Ctrl-C interrupted start(), so the thread may be starting already.
                deadline = time.monotonic() + START_SECONDS
                while thread.ident is None and time.monotonic() < deadline:
                    time.sleep(0.01)
            if thread.ident is None:
                self._starting = thread
                thread.start()

    def _wait_for_first_reclaim(self) -> None:
        """Delay the first lease, which would skip the jobs and tenants that a reclaim has locked.

        The timeout keeps a blocked store from stopping the queues of other stores.
        """
        deadline = time.monotonic() + FIRST_RECLAIM_SECONDS
        for threads in self._threads:
            if not self.fetcher.stopping:
                threads.maintenance.ready.wait(max(0.0, deadline - time.monotonic()))

    def _wait_for_schedules(self, seconds: float) -> None:
        """In a burst, wait up to ``seconds`` for schedules that are still enqueuing jobs."""
        deadline = time.monotonic() + seconds
        while self._burst and any(one.maintenance.is_firing for one in self._threads):
            if self._stop_requested or self.aborted or time.monotonic() > deadline:
                return
            self._handle(self._next_message(0.02))

    def _supervise(self) -> None:
        while self._unfinished_executors() and not self.aborted:
            timeout = min(PROGRESS_INTERVAL, self._deadline - time.monotonic())
            self._handle(self._next_message(timeout))
            self._log_progress()

    def _next_message(self, seconds: float) -> Notice | None:
        """Wait for a message, and keep the heartbeat file up to date meanwhile."""
        deadline = time.monotonic() + seconds
        while True:
            wait = min(deadline - time.monotonic(), MAX_WAIT)
            if (heartbeat := self._heartbeat) is not None:
                if not heartbeat.due_in:
                    heartbeat.beat(self._monitored_threads())
                wait = min(wait, heartbeat.due_in)
            try:
                return self.mailbox.get(timeout=max(0.0, wait))
            except queue.Empty:
                if time.monotonic() >= deadline:
                    return None

    def _monitored_threads(self) -> list[MonitoredThread]:
        """Return the threads that should be running. An executor may have exited normally."""
        executors = [
            executor
            for executor in self._executors
            if executor not in self._exited or self._failure
        ]
        background = [thread for threads in self._threads for thread in threads.background]
        return [*background, *self._watchers, *executors]

    def _handle(self, message: Notice | None) -> None:
        if message is Notice.STOP and not self._stop_requested:
            self._stop_requested = True
            self._deadline = math.inf
            for threads in self._threads:
                threads.renewer.record_shutdown()
            self._stop_leasing()
            logger.info(
                "Worker %s is stopping. Running jobs (%d) will finish or yield. Send a second "
                "signal to release them and stop immediately.",
                self._worker_id,
                self._running(),
                extra=self._extra,
            )
        elif message is Notice.ABORT:
            self._abort()
        elif message is Notice.STUCK:
            if self.needs_restart:
                self._deadline = min(self._deadline, time.monotonic() + self._replace_grace)
            self._stop_leasing()
        elif message is Notice.DRAIN or (message is Notice.EXITED and self._failure is not None):
            self._stop_leasing()
        if time.monotonic() >= self._deadline or self._only_has_blocked_jobs():
            self._abort()

    def _only_has_blocked_jobs(self) -> bool:
        """Return whether the remaining jobs wait for an event loop that an overdue job blocks."""
        blocked = {token for lease in self._overdue for token in shared_loop.blocked_by(lease.job)}
        left = [one.running for one in self._unfinished_executors()] if blocked else []
        return bool(left) and all(lease and lease.job.token in blocked for lease in left)

    def _stop_leasing(self) -> None:
        self.fetcher.stop()
        for threads in self._threads:
            threads.renewer.wake()

    def _unfinished_executors(self) -> list[Executor]:
        # A forced job is already stuck while its query is cancelled, but is only reported later.
        stuck = {one for one in self._executors if one.is_stuck and one.running in self._overdue}
        return [one for one in self._executors if one not in self._exited and one not in stuck]

    def _running(self) -> int:
        return sum(executor.running is not None for executor in self._executors)

    def _log_progress(self) -> None:
        done_before, snoozed_before, reported_at = self._reported
        now = time.monotonic()
        if now - reported_at < PROGRESS_INTERVAL:
            return
        summary, running = summarize(self.trackers), self._running()
        snoozed = summary.snoozed
        done = summary.jobs - snoozed
        if done > done_before or snoozed > snoozed_before or running:
            logger.info(
                "Worker %s: %d finished, %d running, %.1f jobs/s%s.",
                self._worker_id,
                done,
                running,
                (done - done_before) / (now - reported_at),
                f", {snoozed} snoozed" if snoozed else "",
                extra=self._extra,
            )
        self._reported = (done, snoozed, now)

    def _flush(self) -> None:
        """Wait until every outcome is saved, or until the leases have expired."""
        if self.aborted:
            return
        for executor in self._executors:  # A stuck executor cannot save its prefetch.
            if prefetch := executor.take_prefetch():
                prefetch[0].tracker.defer(prefetch)
        if not self._flushers:  # This method runs again after Ctrl-C.
            self._flushers = [
                Flusher(trackers, partial(self.mailbox.put, Notice.EXITED))
                for trackers in self._stores
                if any(tracker.has_pending for tracker in trackers)
            ]
        self._start(*self._flushers)
        deadline = time.monotonic() + max(tracker.config.lease_seconds for tracker in self.trackers)
        while not self.aborted and not all(flusher.done for flusher in self._flushers):
            remaining = deadline - time.monotonic()
            if remaining <= 0:
                logger.error(
                    "The worker could not save some job results (%d) before their leases "
                    "expired. Those jobs will be reclaimed.",
                    sum(
                        lease.outcome is not None
                        for tracker in self.trackers
                        for lease in tracker.held()
                    ),
                    extra=self._extra,
                )
                break
            if self._next_message(remaining) is Notice.ABORT:
                self.aborted = True
        for flusher in self._flushers:
            flusher.stop()

    def _abort(self) -> None:
        self.aborted = True
        self._stop_leasing()
        release_leases(self._stores)

    def _stop_threads(self) -> None:
        """Stop all threads. Abandon those that are blocked in a store or a job."""
        self.fetcher.stop()
        background = [thread for threads in self._threads for thread in threads.stop()]
        for watcher in self._watchers:
            watcher.stop()
        timeout = JOIN_ABORTED_SECONDS if self.aborted else JOIN_SECONDS
        flushed = [flusher for flusher in self._flushers if flusher.done]
        join_all([*self._exited, *background, *self._watchers, *flushed], timeout)
        listeners = [thread for threads in self._threads for thread in threads.listeners]
        join_all(listeners, JOIN_ABORTED_SECONDS)  # One may be waiting to connect.
        for shared in self._shared_stores.values():
            call_hook(shared.close, self._worker_id)
