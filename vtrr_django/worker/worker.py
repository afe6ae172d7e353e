"""The worker's public interface."""

from __future__ import annotations

import math
import os
import threading
from collections.abc import Callable, Sequence
from typing import Protocol

from django.conf import settings

from vtrr_django.domain.context import startup
from vtrr_django.domain.values import (
    Duration,
    Key,
    as_seconds,
    check_worker_id,
    describe,
    pluralize,
)
from vtrr_django.exceptions import ConfigurationError, WorkerError
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.hooks import NoHooks, WorkerHooks
from vtrr_django.execution.logs import logger
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.summary import WorkerSummary, summarize
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.worker.executor import WatchingParent
from vtrr_django.worker.fetcher import Fetcher
from vtrr_django.worker.heartbeat_file import HeartbeatFile
from vtrr_django.worker.process import exit_hard, handle_signals
from vtrr_django.worker.supervisor import Notice, Supervisor


class _HasSource(Protocol):
    @property
    def source(self) -> JobSource: ...


class _DefaultHooks(DjangoHooks):
    def before_run(self) -> None:
        """Allow an open transaction, which has none of a remote queue's jobs."""


class Worker:
    """Leases jobs and runs them in threads. It can run repeatedly until ``stop()`` is called.

    Args:
        sources: The queues, which get equal parts of the worker's time while they are busy.
        worker_id: 1 to 255 characters. By default, each run gets a new ``host:pid:random`` id.
        concurrency: The number of jobs that run at once.
        poll_interval: Seconds between polls while a queue is empty.
        backoff_interval: Seconds between polls after ``max_empty`` empty polls.
        max_empty: The number of empty polls before the worker slows down.
        burst: Whether to stop when no job is ready or running.
        max_jobs: The number of jobs after which to stop.
        hooks: Callbacks that manage connections. By default, Django's are managed as by
            ``DjangoHooks()``, if its settings are configured.
        replace: Restarts the process after a job has exceeded its hard time limit and the other
            outcomes are saved, as :func:`~vtrr_django.worker.replace_process` does. By default,
            ``run()`` returns a summary that counts the job as ``stuck``.
        replace_grace: Seconds that other jobs get to finish before they are released for a restart.
        heartbeat_file: A file to update every five seconds while the worker's threads are
            responding. It is deleted when ``run()`` returns.

    Raises:
        ConfigurationError: An argument is invalid.
    """

    def __init__(
        self,
        sources: Sequence[_HasSource],
        *,
        worker_id: Key | None = None,
        concurrency: int = 1,
        poll_interval: Duration = 0.5,
        backoff_interval: Duration = 2.0,
        max_empty: int = 4,
        burst: bool = False,
        max_jobs: int | None = None,
        hooks: WorkerHooks | None = None,
        replace: Callable[[], object] | None = None,
        replace_grace: Duration = 60.0,
        heartbeat_file: str | os.PathLike[str] | None = None,
    ) -> None:
        if hasattr(sources, "worker"):
            raise TypeError("Worker() takes a list of queues. For one queue, call its worker().")
        self.sources = tuple(queue.source for queue in sources)
        names = [source.name for source in self.sources]
        if not names or len(set(names)) < len(names):
            raise ConfigurationError(
                "sources: Specify at least one queue, without duplicates. Queues given: "
                f"{', '.join(names) or 'none'}."
            )
        self.worker_id = None if worker_id is None else check_worker_id(worker_id, "worker_id")
        self.concurrency = _integer("concurrency", concurrency, 1)
        self.poll_interval = _seconds("poll_interval", poll_interval)
        self.backoff_interval = _seconds("backoff_interval", backoff_interval)
        self.max_empty = _integer("max_empty", max_empty, 1)
        self.burst = burst
        self.max_jobs = None if max_jobs is None else _integer("max_jobs", max_jobs, 1)
        default_hooks = _DefaultHooks if settings.configured else NoHooks
        self.hooks: WorkerHooks = default_hooks() if hooks is None else hooks
        self.replace = replace
        self.replace_grace = _seconds("replace_grace", replace_grace)
        self.heartbeat_file = heartbeat_file
        self.heartbeat: HeartbeatFile | None = None
        self.parent: WatchingParent | None = None
        self.skips_queues_without_tasks = False
        self.needs_listener_to_back_off = False
        self.on_first_signal: Callable[[], None] = lambda: None
        self._supervisor: Supervisor | None = None
        self._stopped = False
        self._signals = 0
        self._exit_status: int | None = None

    def run(self) -> WorkerSummary:
        """Run jobs until the worker is stopped, or until ``burst`` or ``max_jobs`` ends the run.

        Raises:
            WorkerError: The worker is already running or had an internal error.
            StoreUnavailable: A queue of a burst belongs to another site.
            KeyboardInterrupt: Ctrl-C stopped a worker that has no signal handlers.
        """
        return self._run(self.burst)

    def run_burst(self) -> WorkerSummary:
        """Run jobs until none are ready."""
        return self._run(burst=True)

    def stop(self) -> None:
        """Let running jobs finish, release prefetched jobs and make ``run()`` return.

        This is safe to call from any thread, a job or a signal handler.
        """
        self._stopped = True
        self._send(Notice.STOP)

    def drain(self) -> None:
        """End this run after its running jobs. Unlike :meth:`stop`, this records no shutdown."""
        self._send(Notice.DRAIN)

    def abort(self) -> None:
        """Release all leases and make ``run()`` return. Running jobs continue in their threads."""
        self._stopped = True
        self._send(Notice.ABORT)

    def wake(self) -> None:
        """Check for jobs now instead of at the next poll. Don't call this in a signal handler."""
        supervisor = self._supervisor
        if supervisor is not None:
            supervisor.fetcher.wake()

    def install_signal_handlers(self) -> Callable[[], None]:
        """Call ``stop()`` on SIGTERM and SIGINT. Return a function that restores the old handlers.

        A second signal releases the running jobs and exits. A third exits immediately. Only the
        main thread can call this.
        """
        return handle_signals(self._on_signal)

    def _on_signal(self, number: int) -> None:
        # A signal can interrupt any code, so this must not take a lock or log.
        self._signals += 1
        if self._signals == 1:
            self.stop()
            self.on_first_signal()
            return
        self._exit_status = 128 + number
        if self._signals > 2 or self._supervisor is None:
            os._exit(self._exit_status)
        self.abort()

    def _send(self, message: Notice) -> None:
        supervisor = self._supervisor
        if supervisor is not None:
            supervisor.fetcher.stopping = True  # Busy executors see this immediately.
            supervisor.mailbox.put(message)

    def _run(self, burst: bool) -> WorkerSummary:
        if self._supervisor is not None:
            raise WorkerError("This worker is already running.")
        self.hooks.before_run()
        if threading.current_thread() is threading.main_thread():
            startup.record_decimals()  # A script imports its tasks after any django.setup().
        worker_id = self.worker_id or new_worker_id()
        heartbeat = None
        if self.heartbeat_file is not None:
            self.heartbeat = heartbeat = HeartbeatFile(self.heartbeat_file, worker_id)
            heartbeat.create()
        fetcher = Fetcher(
            poll_interval=self.poll_interval,
            backoff_interval=self.backoff_interval,
            max_empty=self.max_empty,
            burst=burst,
            max_jobs=self.max_jobs,
            needs_listener_to_back_off=self.needs_listener_to_back_off,
        )
        self._supervisor = supervisor = Supervisor(
            self.sources,
            fetcher,
            worker_id=worker_id,
            hooks=self.hooks,
            skips_queues_without_tasks=self.skips_queues_without_tasks,
            concurrency=self.concurrency,
            burst=burst,
            replace_grace=self.replace_grace,
            is_replaceable=self.parent is not None or self.replace is not None,
            heartbeat=heartbeat,
            parent=self.parent,
        )
        if self._stopped:  # stop() was called before the supervisor existed.
            self._send(Notice.STOP)
        extra = {"worker_id": worker_id}
        queues = ", ".join(source.name for source in self.sources)
        logger.info(
            "Worker %s started (queues: %s; concurrency: %d).",
            worker_id,
            queues,
            self.concurrency,
            extra=extra,
        )
        try:
            supervisor.run()
        finally:
            self._supervisor = None
            summary = summarize(supervisor.trackers, aborted=supervisor.aborted)
            logger.info(
                "Worker %s stopped after %s.",
                worker_id,
                pluralize(summary.jobs, "job"),
                extra=extra,
            )
            replace = None if self._stopped or not supervisor.needs_restart else self.replace
            if heartbeat is not None and replace is None and self.parent is None:
                heartbeat.remove()
            if self._exit_status is not None:
                exit_hard(self._exit_status)
        if replace is not None:
            logger.warning("Worker %s is restarting.", worker_id, extra=extra)
            replace()
        if refusal := next(filter(None, (queue.refusal for queue in fetcher.queues)), None):
            raise refusal
        return summary


def _integer(name: str, value: object, minimum: int) -> int:
    if isinstance(value, bool) or not isinstance(value, int) or value < minimum:
        raise ConfigurationError(
            f"{name}: Must be an integer of at least {minimum}, not {describe(value)}."
        )
    return value


def _seconds(name: str, value: object) -> float:
    value = as_seconds(value)
    if isinstance(value, bool) or not isinstance(value, (int, float)) or not 0 < value < math.inf:
        raise ConfigurationError(
            f"{name}: Must be a positive number of seconds, not {describe(value)}."
        )
    return float(value)
