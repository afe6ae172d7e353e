"""Run jobs in the test's thread, because worker threads cannot see the test's transaction."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import TYPE_CHECKING, Any

from vtrr_django import signals
from vtrr_django.conf import DEFAULT_QUEUE
from vtrr_django.domain.job import room
from vtrr_django.domain.values import MAX_DELAY, describe
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import Lease, LeaseTracker, RunnerSetup
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.run import Runner
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.summary import WorkerSummary, summarize
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.queues.enqueuing.isolation import SilentDispatcher, current_isolation
from vtrr_django.queues.queue import Queue, get_queue
from vtrr_django.testing.autocommit import simulate_autocommit
from vtrr_django.testing.isolation import (
    ADVICE,
    database_engine,
    uses_fakeredis,
    warn_unless_isolated,
)

if TYPE_CHECKING:
    from vtrr_django.contrib.celery import VTRRQueue


def run_jobs(
    queue: Queue | VTRRQueue | str | Sequence[Queue | VTRRQueue | str] = DEFAULT_QUEUE,
    *,
    max_jobs: int = 1000,
    skip_delays: bool = False,
    interrupt: bool = False,
) -> WorkerSummary:
    """Run ready jobs in fair order until none are left, and return a summary.

    Jobs complete, fail, retry and snooze as they do in a worker, and batches call back, but time
    limits are not enforced. Emits ``NotIsolatedWarning`` if other processes share the queue.

    Args:
        queue: The queue to run jobs from, or its name. The queues in a list take turns until
            none has a job left.
        max_jobs: The maximum number of runs, in case jobs keep snoozing or enqueuing more jobs.
        skip_delays: Also run delayed, retried and snoozed jobs, in due order, without waiting.
            Rate limits and throttles are skipped too.
        interrupt: Make resumable jobs yield after every step and item. The summary counts that as
            ``released``, and ``max_jobs`` doesn't count it.

    Raises:
        ConfigurationError: ``skip_delays`` was given, but the jobs are not in a database or
            fakeredis.
    """
    given = queue if isinstance(queue, list | tuple) and queue else [queue]
    sources = dict.fromkeys(_checked_queue(one, skip_delays=skip_delays) for one in given)
    for source in sources:
        warn_unless_isolated(source)
    consumers = [_Consumer(source, interrupt=interrupt) for source in sources]
    skipping = consumers.copy() if skip_delays else []
    runs, may_have_room = 0, False
    while runs < max_jobs:
        turn = _next_ready(consumers)
        if not turn and may_have_room and _delay_waiters(consumers, 0):
            turn, may_have_room = _next_turn(consumers, _Consumer.lease), False
        if is_skipping := not turn:
            # Frequent checks for room would keep later jobs from becoming due.
            _delay_waiters(skipping, MAX_DELAY)
            turn = _next_turn(skipping, _Consumer.lease_without_waiting)
        if not turn:
            break
        consumer, lease = turn
        consumer.run(lease)
        if lease.runtime or lease.job.id not in consumer.waiters:
            runs += not (interrupt and lease.outcome and lease.outcome.yielded)
            may_have_room = True
        elif is_skipping:  # The job has only checked for room, and no other job is left.
            runs += 1
        if len(consumers) > 1:
            consumer.lease(0)  # The next queue's job may depend on this outcome.
    for consumer in consumers:
        consumer.lease(0)
    _delay_waiters(skipping, room.MIN_DELAY)
    return summarize(consumer.tracker for consumer in consumers)


def _checked_queue(queue: object, *, skip_delays: bool) -> Any:
    # A VTRRQueue has its queue in an attribute.
    source: Any = get_queue(queue) if isinstance(queue, str) else getattr(queue, "queue", queue)
    if not hasattr(source, "source"):
        raise TypeError(
            f"queue: Must be a queue, its name or a non-empty list of them, not {describe(queue)}."
        )
    if skip_delays and database_engine(source) is None and not uses_fakeredis(source):
        raise ConfigurationError(
            f"skip_delays: Queue {source.name!r} must be in the test database or in fakeredis. "
            + ADVICE
        )
    return source


class _Consumer:
    """Leases and runs the jobs of one queue. ``waiters`` has the ids of those that need room."""

    def __init__(self, queue: Queue, *, interrupt: bool) -> None:
        self._queue = queue
        if (engine := database_engine(queue)) is not None:
            with _autocommit_for_receivers(queue):
                # New tenants get their turn on commit, which a test never does.
                engine.reclaim()
        setup = RunnerSetup(interrupts=interrupt)
        self.tracker = LeaseTracker(queue.source, new_worker_id(), NoHooks(), setup)
        self._runner = _runner(queue)
        self._finished: list[Lease] = []
        self.waiters: dict[str, None] = {}

    def lease(self, count: int = 1) -> list[Lease]:
        """Save the last job's outcome, and lease up to ``count`` jobs."""
        finished, self._finished = self._finished, []
        with _autocommit_for_receivers(self._queue):
            return self.tracker.finish_and_lease(finished, count)

    def lease_without_waiting(self) -> list[Lease]:
        """Skip rate limits and throttles, and then delays until there is a job."""
        engine = self._queue.engine
        engine.skip_limits()
        if (limiter := self._queue.limits.limiter) is not None:
            limiter.skip_wait()
        leases = self.lease()
        while not leases and engine.skip_delay():
            leases = self.lease()
        return leases

    def delay_waiters(self, delay: float) -> list[str]:
        if not (self.waiters and isinstance(self._queue, Queue)):
            return []
        return self._queue.engine.reschedule(list(self.waiters), delay)

    def run(self, lease: Lease) -> None:
        with simulate_autocommit():
            self._runner.run(lease)
        _warn_if_overdue(self._queue, lease)
        self.waiters.pop(lease.job.id, None)
        if lease.outcome is not None:
            self._finished = [lease]
            if room.request_of(lease.outcome):
                self.waiters[lease.job.id] = None


def _delay_waiters(consumers: list[_Consumer], delay: float) -> int:
    """Change when the jobs that wait for room check again, and return their number."""
    return sum(len(one.delay_waiters(delay)) for one in consumers)


def _next_ready(consumers: list[_Consumer]) -> tuple[_Consumer, Lease] | None:
    # Signals are sent after the lease, so a receiver may have enqueued a job since.
    turn = _next_turn(consumers, _Consumer.lease) or _next_turn(consumers, _Consumer.lease)
    if not turn and sum(_maintain(one.tracker.source) for one in consumers):
        turn = _next_turn(consumers, _Consumer.lease)
    return turn


def _next_turn(
    consumers: list[_Consumer], lease: Callable[[_Consumer], list[Lease]]
) -> tuple[_Consumer, Lease] | None:
    """Lease a job from the first consumer that has one, and move that to the end of the list."""
    for index, consumer in enumerate(consumers):
        if leases := lease(consumer):
            consumers.append(consumers.pop(index))
            return consumer, leases[0]
    return None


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


def _autocommit_for_receivers(queue: Queue) -> AbstractContextManager[None]:
    """Run the ``on_commit()`` callbacks of receivers. Without any, skip the slow simulation."""
    sent = (signals.job_finished, signals.job_retried, signals.job_reclaimed)
    has_receivers = any(signal.has_listeners(queue) for signal in sent)
    return simulate_autocommit() if has_receivers else nullcontext()


def _runner(queue: Queue) -> Runner:
    dispatcher = queue.dispatcher if isinstance(queue, Queue) else None
    if dispatcher is None or current_isolation() is None:
        return Runner()
    from vtrr_django.contrib.celery.triggers.inline import InlineRunner  # noqa: PLC0415 - needs Celery

    return InlineRunner(dispatcher.real if isinstance(dispatcher, SilentDispatcher) else dispatcher)
