"""Save the progress and the steps of running jobs, and pass stop requests on to them."""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from queue import Empty, SimpleQueue
from typing import Any, Final, TypeVar

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.progress import LISTENERS, Report, Values, has_stop_option
from vtrr_django.exceptions import JobStopped, StoreUnavailable
from vtrr_django.execution import coroutines, shared_loop
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.logs import Outage
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.threads import BackgroundThread
from vtrr_django.steps.saving import Slices

T = TypeVar("T")

INTERVAL: Final = 0.5
MAX_AGE: Final = 0.6
"""A job's first stop check waits for a new poll if the last poll is older than this."""
MAX_WAIT: Final = 0.5


@dataclass(slots=True)
class JobWatch:
    """A job's latest (``values``) and ``saved`` progress, and if it ``noticed`` a stop request."""

    job: LeasedJob
    values: Values | None = None
    saved: Values | None = None
    noticed: bool = False

    def report(self, values: Values, token: str | None) -> Report:
        return Report(self.job.id, token, self.job.enqueued_at, self.job.partition_key, values)


class Monitor(BackgroundThread):
    """The thread that saves progress and polls for stop requests for one queue's running jobs.

    It starts when a job reports progress, checks ``stopping`` or is in a batch, if ``enabled``.
    Jobs only write to memory, so their transactions and time limits don't affect the saving.

    Attributes:
        watches: The watched jobs, by lease token.
        requests: The ``enqueued_at`` of each job of the queue that should stop, by id.
        has_run_members: Whether a member of a batch has started.
        paused_at: When this process last paused or throttled anything while a job was running.
        slices: The resumable jobs, or None if the queue cannot have any.
    """

    def __init__(
        self, source: JobSource, hooks: WorkerHooks, worker_id: str, log_extra: dict[str, str]
    ) -> None:
        super().__init__(f"vtrr-monitor-{source.name}", hooks, worker_id)
        self._source = source
        self.outage = Outage(f"saving progress for queue {source.name}", log_extra, logging.WARNING)
        self._starting, self._saving, self._polling = (threading.Lock() for _ in range(3))
        self.enabled = self.has_run_members = False
        self.watches: dict[str, JobWatch] = {}
        self.requests: Mapping[str, datetime] = {}
        self.paused_at = self._polled_at = self._wait_until = self._due = -math.inf
        store = source.step_store()
        self.slices = None if store is None else Slices(store, source.config.time_slice)
        self._calls: SimpleQueue[tuple[Callable[[], Any], SimpleQueue[Any]]] = SimpleQueue()

    def begin(self, job: LeasedJob) -> None:
        """Raise JobStopped if a starting job should stop. Poll for stops if it is in a batch."""
        if self.should_stop(job) or has_stop_option(job.options or {}, job.enqueued_at):
            raise JobStopped
        if job.batch_id is not None:
            self.has_run_members = True
            self._watch(job)

    def report(self, job: LeasedJob, values: Values | None) -> bool:
        """Remember a job's progress, if any, and return whether it should stop."""
        if (watch := self.watches.get(job.token)) is None:
            watch = self._watch(job)
            self._wait_for_poll()
        if values is not None:
            watch.values = values
        if self.requests and self.should_stop(job):
            watch.noticed = True
        return watch.noticed

    def remember(self, job: LeasedJob, values: Values) -> None:
        """Remember a job's progress, without telling it whether it should stop."""
        self._watch(job).values = values

    def values(self, job: LeasedJob) -> Values | None:
        watch = self.watches.get(job.token)
        return None if watch is None else watch.values

    def call(self, function: Callable[[], T]) -> T:
        """Run a function in the monitor's thread, and wait for its result."""
        reply: SimpleQueue[tuple[T, Exception | None]] = SimpleQueue()
        self._calls.put((function, reply))
        self._start_once()
        self.wake()
        while not (self.stopping and not self.is_alive()):
            with suppress(Empty):  # A time limit cannot interrupt the wait itself.
                result, error = reply.get(timeout=0.1)
                break
        else:
            raise StoreUnavailable("The worker has stopped.")
        if error is not None:
            raise error
        return result

    def on_pause(self) -> None:
        """Keep prefetched jobs from starting, and let resumable jobs yield without delay."""
        self.paused_at = time.monotonic()
        if self.slices is not None:
            self.slices.due = 0.0
            self.wake()

    def _wait_for_poll(self) -> None:
        """Wait briefly for fresh stop requests. In an outage, only a few jobs wait."""
        now = time.monotonic()
        if self.enabled and now > max(self._polled_at, self._wait_until) + MAX_AGE:
            self._wait_until = now + MAX_WAIT
            self.wake()
        if shared_loop.is_current_thread():
            return  # Waiting would block other jobs. The poll interrupts this one instead.
        while self._polled_at + MAX_AGE < time.monotonic() < self._wait_until:
            time.sleep(0.001)

    def _start_once(self) -> None:
        if self.enabled and self._starting.acquire(blocking=False):
            self.start()

    def _watch(self, job: LeasedJob) -> JobWatch:
        self._start_once()
        return self.watches.setdefault(job.token, JobWatch(job))

    def should_stop(self, job: LeasedJob) -> bool:
        enqueued_at = self.requests.get(job.id)
        return enqueued_at is not None and enqueued_at >= job.enqueued_at

    def has_noticed(self, job: LeasedJob) -> bool:
        watch = self.watches.get(job.token)
        return watch is not None and watch.noticed

    def end(self, job: LeasedJob, token: str | None, connections: Callable[[], Any]) -> None:
        """Save a job's last progress in ``with connections()``. Pass ``token`` if still leased."""
        watch = self.watches.pop(job.token, None)
        if watch is None or (values := watch.values) is None:
            return
        with self._saving:  # The thread may be saving an older value.
            is_saved = values == watch.saved
        try:
            if not is_saved:
                with connections():
                    self._source.save_progress([watch.report(values, token)])
        except Exception as error:  # noqa: BLE001 - it must not change the job's outcome
            self.outage.failed(error)

    def poll(self) -> None:
        """Read the stop requests, and interrupt the async jobs that should stop."""
        with self._polling:
            jobs = [watch.job for watch in self.watches.copy().values()]
            self.requests = self._source.stop_requests(jobs)
            self._polled_at = time.monotonic()
            for job, stop in coroutines.running_jobs() if self.requests else ():
                is_ours = LISTENERS.get(job.token) is self
                if is_ours and not self.has_noticed(job) and self.report(job, None):
                    stop()

    def tick(self) -> float:
        for _ in range(self._calls.qsize()):
            self._answer(*self._calls.get())
        for token in self.watches.copy().keys() - LISTENERS.copy().keys():
            self.watches.pop(token, None)  # A thread outlived its job.
        now, slices = time.monotonic(), self.slices
        if not self.watches:
            return now + INTERVAL
        if now >= self._due:
            self._due = now + INTERVAL + self._try(self.poll, self._save)
        if slices is None or not slices.running:
            return self._due
        if now >= slices.due:
            pause = self._try(slices.tick)
            slices.due += pause
        return min(self._due, slices.due)

    def _answer(self, function: Callable[[], object], reply: SimpleQueue[Any]) -> None:
        try:
            self.hooks.before_store()
            reply.put((function(), None))
        except BaseException as error:  # noqa: BLE001 - the job's thread raises it
            reply.put((None, error))

    def _try(self, *actions: Callable[[], None]) -> float:
        """Run actions that use the store. Return the seconds to back off, or 0 on success."""
        try:
            self.hooks.before_store()
            for action in actions:
                action()
        except Exception as error:  # noqa: BLE001 - the next tick tries again
            return self.outage.failed(error)
        self.outage.recovered()
        return 0.0

    def _save(self) -> None:
        with self._saving:
            latest = [(watch, watch.values) for watch in self.watches.copy().values()]
            new = [(one, values) for one, values in latest if values and values != one.saved]
            if new:
                self._source.save_progress([one.report(it, one.job.token) for one, it in new])
            for watch, values in new:
                watch.saved = values
