"""Run jobs in the test's thread, because worker threads cannot see the test's transaction."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

from vtrr_django import signals
from vtrr_django.conf import DEFAULT_QUEUE
from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.run import Runner
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.summary import WorkerSummary, summarize
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.testing.autocommit import simulate_autocommit
from vtrr_django.testing.isolation import SilentDispatcher, database_engine, warn_unless_isolated

if TYPE_CHECKING:
    from vtrr_django.contrib.celery import VTRRQueue
    from vtrr_django.engines.sql.engine import SQLEngine


def run_jobs(
    queue: Queue | VTRRQueue | str = DEFAULT_QUEUE,
    *,
    max_jobs: int = 1000,
    skip_delays: bool = False,
    interrupt: bool = False,
) -> WorkerSummary:
    """Run ready jobs in fair order until none are left, and return a summary.

    Jobs complete, fail, retry and snooze as they do in a worker, and batches call back, but time
    limits are not enforced. Emits ``NotIsolatedWarning`` if other processes share the queue.

    Args:
        queue: The queue to run jobs from, or its name.
        max_jobs: The maximum number of runs, in case jobs keep snoozing or enqueuing more jobs.
        skip_delays: Also run delayed, retried and snoozed jobs, in due order, without waiting.
            Rate limits and throttles are skipped too.
        interrupt: Make resumable jobs yield after every step and item. The summary counts that as
            ``released``, and ``max_jobs`` doesn't count it.

    Raises:
        ConfigurationError: ``skip_delays`` was given, but the jobs are not in a database.
    """
    # A VTRRQueue has its queue in an attribute.
    source: Any = get_queue(queue) if isinstance(queue, str) else getattr(queue, "queue", queue)
    if not hasattr(source, "source"):
        raise TypeError(f"queue: Must be one queue or its name, not {describe(queue)}.")
    engine = database_engine(source)
    if skip_delays and engine is None:
        raise ConfigurationError(
            f"skip_delays: Queue {source.name!r} must be in the test database. Use the "
            "isolated_queues pytest fixture or vtrr_django.testing.IsolatedQueuesMixin."
        )
    warn_unless_isolated(source)
    if engine is not None:
        with _autocommit_for_receivers(source):
            engine.reclaim()  # New tenants get their turn on commit, which a test never does.
    tracker = LeaseTracker(source.source, new_worker_id(), NoHooks())
    tracker.interrupts = interrupt
    runner = _runner(source)

    def finish_and_lease(finished: list[Lease], count: int = 1) -> list[Lease]:
        with _autocommit_for_receivers(source):
            return tracker.finish_and_lease(finished, count)

    finished: list[Lease] = []
    runs = 0
    while runs < max_jobs:
        # Signals are sent after the lease, so a receiver may have enqueued a job since.
        leases = finish_and_lease(finished) or finish_and_lease([])
        finished = []
        if not leases and _maintain(tracker.source):
            leases = finish_and_lease([])
        if skip_delays and engine is not None:
            leases = leases or _lease_without_waiting(source, engine, finish_and_lease)
        if not leases:
            break
        [lease] = leases
        with simulate_autocommit():
            runner.run(lease)
        runs += not (interrupt and lease.outcome and lease.outcome.yielded)
        _warn_if_overdue(source, lease)
        if lease.outcome is not None:
            finished = [lease]
    finish_and_lease(finished, 0)
    return summarize([tracker])


def _warn_if_overdue(queue: Queue, lease: Lease) -> None:
    if not lease.runtime:
        return
    limits = queue.source.resolve_job(lease.job) or queue.config
    if (limit := limits.soft_time_limit or limits.time_limit) and lease.runtime > limit:
        message = "Job %s exceeded its time limit of %g s, which only a worker would enforce."
        logger.warning(message, label(lease.job), limit, extra=lease.log_extra)


def _maintain(source: JobSource) -> bool:
    """Enqueue the callbacks that are due, and repair locks. Return whether jobs may be ready."""
    if (queue := source.maintained) is None:
        return False
    with simulate_autocommit():
        queue.archive()
        return bool(queue.finish_batches() + source.repair_locks())


def _lease_without_waiting(
    queue: Queue, engine: SQLEngine, finish_and_lease: Callable[[list[Lease]], list[Lease]]
) -> list[Lease]:
    """Skip rate limits and throttles, and then delays until there is a job."""
    engine.controls.skip_limits()
    if queue.limits.limiter is not None:
        queue.limits.limiter.skip_wait()
    leases = finish_and_lease([])
    while not leases and engine.skip_delay():
        leases = finish_and_lease([])
    return leases


def _autocommit_for_receivers(queue: Queue) -> AbstractContextManager[None]:
    """Run the ``on_commit()`` callbacks of receivers. Without any, skip the slow simulation."""
    sent = (signals.job_finished, signals.job_retried, signals.job_reclaimed)
    has_receivers = any(signal.has_listeners(queue) for signal in sent)
    return simulate_autocommit() if has_receivers else nullcontext()


def _runner(queue: Queue) -> Runner:
    dispatcher = queue.dispatcher if isinstance(queue, Queue) else None
    if not isinstance(dispatcher, SilentDispatcher):
        return Runner()
    from vtrr_django.contrib.celery.triggers.inline import InlineRunner  # noqa: PLC0415 - needs Celery

    return InlineRunner(dispatcher.real)
