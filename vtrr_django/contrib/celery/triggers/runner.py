"""Adapt ``execution.run`` to Celery's ``self``, exceptions and time limits."""

from __future__ import annotations

import pickle
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import replace
from typing import Any, cast

from celery.exceptions import Retry as CeleryRetry

from vtrr_django.contrib.celery.internals import is_terminating
from vtrr_django.contrib.celery.pool import (
    backstop,
    get_time_limits,
    green_limits,
    is_cancellation,
    is_green,
    is_prefork,
    is_shutting_down,
    soft_limit,
)
from vtrr_django.contrib.celery.triggers import greenlets
from vtrr_django.domain.job import Cause, LeasedJob, Outcome, OutcomeKind
from vtrr_django.domain.job.refusals import ASYNC_IN_GREENLET
from vtrr_django.exceptions import JobStopped, QuotaExceeded, Retry
from vtrr_django.execution.causes import drop_tracebacks
from vtrr_django.execution.context import Runnable, TaskContext
from vtrr_django.execution.error_text import describe_exception
from vtrr_django.execution.hooks import call_hook
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import is_fatal
from vtrr_django.execution.run import Runner
from vtrr_django.execution.time_limits import Watchdog

TASK: ContextVar[Any] = ContextVar("vtrr_task")
"""The Celery task of the current trigger, or of its job if the queue has several tasks."""

RUNNING: ContextVar[CeleryAttempt | None] = ContextVar("vtrr_running", default=None)

_AUTORETRY_OPTIONS = (
    *("max_retries", "default_retry_delay", "retry_kwargs"),
    *("retry_backoff", "retry_backoff_max", "retry_jitter"),
)


class CeleryAttempt(TaskContext):
    """The state of one attempt of a job under Celery.

    Attributes:
        raised: The exception that the job raised.
        retry_limit: The ``max_retries`` argument of the first ``self.retry()`` call.
        retry_cause: The exception that was passed to that call, or was being handled then.
        schedule_retry: Schedules the retry after the task's function has returned.
        retry_options: Meanwhile, this receives the options of the message that Celery would send.
        retry_sent: The lease now belongs to the retry message.
        needs_timed_trigger: The retry waits in the queue, and gets a trigger for its due time.
        reclaimed: The lease was lost before it could be extended for the retry.
        start_error: The exception that ``before_start`` raised on a queue with several tasks.
        value: The task's return value on such a queue.
    """

    raised: BaseException | None = None
    retry_limit: int | None = None
    retry_cause: BaseException | None = None
    schedule_retry: Callable[[], BaseException] | None = None
    retry_options: dict[str, Any] | None = None
    retry_sent = False
    needs_timed_trigger = False
    reclaimed = False
    start_error: BaseException | None = None
    value: object = None

    def __init__(self, runnable: Runnable, lease: Lease, task: Any) -> None:
        super().__init__(runnable, lease.job, lease.tracker.worker_id)
        self.task = task
        self.celery_request = task.request
        self.lease = lease
        self._arguments = pickle.dumps((lease.job.args, lease.job.kwargs))

    def free_locals(self, reported: object = None) -> None:
        """Drop the tracebacks of the job's exceptions, and of the one that Celery got for them."""
        if self.ended_by is not None:
            retry = self.pending_retry, self.retry_cause
            drop_tracebacks(self.ended_by, self.given_up, *retry, reported)

    def original_job(self) -> LeasedJob:
        """Return the job as it was enqueued, even if the task has mutated its arguments."""
        args, kwargs = pickle.loads(self._arguments)  # noqa: S301 - pickled in __init__()
        return replace(self.job, args=args, kwargs=kwargs)


class CeleryRunnable:
    """A task that is called through its Celery task, with that task's limits and retry settings."""

    def __init__(self, runnable: Runnable, task: Any) -> None:
        self.runnable = runnable
        self.task = task
        own = runnable if runnable.has_own_limits else None
        self.time_limit, self.soft_time_limit = get_time_limits(task, own)
        self.max_retries: int | None = task.max_retries
        self.default_retry_delay: float = task.default_retry_delay

    def __getattr__(self, name: str) -> Any:
        return vars(self).setdefault(name, getattr(self.runnable, name))  # Look it up only once.

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        if job.metadata is not None:  # Django's tasks have no Celery task of their own.
            return self.runnable.run(context, job)
        # Celery's hooks, signals and retry messages must get the id with which it began.
        request = cast("CeleryAttempt", context).celery_request
        message_id, request.id = request.id, job.id
        try:
            return self.task.call_function(job)
        finally:
            request.id = message_id

    def retry_delay(self, exc: BaseException, job: LeasedJob) -> float | None:
        autoretry_for = tuple(getattr(self.task, "autoretry_for", ()))  # It may be its base's.
        is_unlisted = not isinstance(exc, autoretry_for or BaseException)
        if job.metadata is None and (is_unlisted or isinstance(exc, self.task.vtrr_excluded)):
            return None
        delay = self.runnable.retry_delay(exc, job)
        if isinstance(exc, QuotaExceeded) and isinstance(exc, autoretry_for):
            # Celery has let it through, because the job might have waited for room instead.
            names = [name for name in _AUTORETRY_OPTIONS if hasattr(self.task, name)]
            given = {name: getattr(self.task, name) for name in names}  # Some are its base's.
            policy = replace(self.runnable.options, **given).autoretry_policy()
            delay = policy.delay(job.delivery_count) if policy.allows(job.delivery_count) else None
        # Celery retries eager tasks immediately, and no later trigger would run the job.
        return 0.0 if delay and self.task.request.is_eager else delay


class _SignalledRunnable(CeleryRunnable):
    """Accepts the soft limit's signal only while the watchdog's own code is not running."""

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        soft_limit.open(self)
        try:
            return super().run(context, job)
        finally:
            soft_limit.close()


class CeleryRunner(Runner):
    """Runs jobs in a Celery pool.

    Celery enforces time limits in the prefork and greenlet pools, unless the queue has several
    tasks or ``DRAIN_SECONDS``. In a prefork pool, the watchdog then does, as it always does in the
    threads and solo pools.
    """

    is_shared = False

    def __init__(self, watchdog: Watchdog | None = None) -> None:
        super().__init__(watchdog)
        self._runnables: dict[Any, CeleryRunnable] = {}

    def resolve(self, lease: Lease) -> Runnable | None:
        runnable = super().resolve(lease)
        if runnable is None:
            return None
        task = TASK.get()
        if lease.job.metadata is not None:
            return CeleryRunnable(runnable, task)
        if task.name != runnable.name:
            return None  # The job is postponed, and this process sends a trigger for its task.
        adapter = self._runnables.get(task)
        if adapter is None or adapter.runnable is not runnable:
            adapter = self._runnables[task] = CeleryRunnable(runnable, task)
        return adapter

    def refusal(self, runnable: Runnable) -> str | None:
        return ASYNC_IN_GREENLET if greenlets.is_refused(runnable, TASK.get().request) else None

    def make_context(self, runnable: Runnable, lease: Lease) -> TaskContext:
        attempt, job = CeleryAttempt(runnable, lease, TASK.get()), lease.job
        request = attempt.celery_request
        request.args, request.kwargs = job.args, job.kwargs
        request.vtrr_job, request.vtrr_timeouts = job, job.timeouts
        RUNNING.set(attempt)
        return attempt

    def free_locals(self, context: TaskContext) -> None:
        """Leave that to the trigger, because Celery's hooks haven't seen the exception yet."""

    def run_in_scope(self, lease: Lease, context: TaskContext) -> Outcome | None:
        """Call the task, then schedule the retry it requested, even if it caught the ``Retry``.

        ``self.retry()`` cannot do that, because it may be called in a broken transaction, in a
        coroutine, under the soft time limit, or before the task's ``finally`` blocks have run.
        """
        attempt = cast("CeleryAttempt", context)
        try:
            return super().run_in_scope(lease, attempt)
        except BaseException as raised:
            retry = None if is_fatal(raised) else self._schedule_retry(attempt)
            if retry is None or attempt.retry_sent:
                raise
            raise retry from (None if isinstance(raised, (CeleryRetry, Retry)) else raised)

    def _schedule_retry(self, attempt: CeleryAttempt) -> BaseException | None:
        ends = attempt.lease.overdue or attempt.lease.tracker.monitor.should_stop(attempt.job)
        if attempt.schedule_retry is not None and attempt.pending_retry is not None and not ends:
            schedule, attempt.schedule_retry = attempt.schedule_retry, None
            attempt.pending_retry = None  # If this raises an exception, that is the job's.
            # The lease must not be extended in a transaction that the task left open.
            tracker = attempt.lease.tracker
            call_hook(tracker.hooks.after_job, tracker.worker_id, attempt.job)
            attempt.pending_retry = schedule()
        return attempt.pending_retry

    def run_with_limits(self, lease: Lease, context: TaskContext) -> object:
        runnable = context.runnable
        if self._watchdog is None or not (runnable.soft_time_limit or runnable.time_limit):
            return runnable.run(context, lease.job)
        attempt = cast("CeleryAttempt", context)
        has_no_timers = self.is_shared or lease.tracker.config.options.get("DRAIN_SECONDS")
        if is_prefork():
            if has_no_timers and not attempt.celery_request.is_eager:
                with backstop(runnable.time_limit):
                    return self._call_signalled(lease, attempt)
            return self._call_with_celerys_timers(lease, attempt)
        if not is_green():
            return self._started(self._watchdog).call(lease, runnable, context)
        if not (has_no_timers or TASK.get().shares_queue):
            return runnable.run(context, lease.job)
        with green_limits(runnable.time_limit, runnable.soft_time_limit):
            return runnable.run(context, lease.job)

    def _call_with_celerys_timers(self, lease: Lease, attempt: CeleryAttempt) -> object:
        soft_limit.open(attempt.runnable, is_celerys=True)
        try:
            if not soft_limit.has_arrived:
                return attempt.runnable.run(attempt, lease.job)
        finally:
            soft_limit.close()
        # Celery sends its signal once, and it arrived before this job had started.
        return self._call_signalled(lease, attempt)

    def _call_signalled(self, lease: Lease, attempt: CeleryAttempt) -> object:
        """Call a job in a prefork pool, and let the watchdog send the soft limit's signal."""
        watchdog = self._started(cast("Watchdog", self._watchdog))
        adapter = cast("CeleryRunnable", attempt.runnable)
        signalled = _SignalledRunnable(adapter.runnable, attempt.task)
        try:
            return watchdog.call(lease, signalled, attempt, soft_limit.send)
        finally:
            soft_limit.close()  # The exception may have interrupted the job's own call.

    def _started(self, watchdog: Watchdog) -> Watchdog:
        with self._lock:
            if watchdog.ident is None:
                watchdog.start()
        return watchdog

    def handle_exception(
        self, exc: BaseException, lease: Lease, context: TaskContext
    ) -> Outcome | None:
        attempt = cast("CeleryAttempt", context)
        attempt.raised = exc
        if attempt.reclaimed or attempt.retry_sent:
            return None  # This process no longer holds the lease.
        if is_cancellation(exc):
            return lease.release_outcome()
        if isinstance(exc, SystemExit) and is_terminating():
            attempt.given_up = None  # The pool raised this, not the task.
            if is_shutting_down():
                logger.warning(
                    "Job %s was interrupted while its worker was shutting down. It will be "
                    "reclaimed when its lease expires.",
                    label(lease.job),
                    extra=lease.log_extra,
                )
                return None
        outcome = super().handle_exception(exc, lease, context)
        if outcome and outcome.cause is Cause.STOPPED and not isinstance(exc, JobStopped):
            attempt.raised = JobStopped()  # Celery must not record a retry.
        if outcome and outcome.kind is OutcomeKind.RETRY and attempt.retry_cause is not None:
            # An exception that the task caught is recorded with the attempt, but not logged.
            details: dict[str, Any] = describe_exception(attempt.retry_cause)
            return replace(outcome, **details)
        return outcome
