"""Run a leased job, for every kind of worker."""

from __future__ import annotations

import logging
import sys
import threading
import time
from dataclasses import replace
from functools import partial

from vtrr_django.domain.context.current_batch import EARLIER_CALLS
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.context.current_tenant import set_job_tenant
from vtrr_django.domain.context.idle_loop import hide_idle_loop
from vtrr_django.domain.context.isolation import own_context
from vtrr_django.domain.job import CELERY_MESSAGE, UNKNOWN_TASK, Cause, Outcome, OutcomeKind
from vtrr_django.domain.job.locks import lock_of
from vtrr_django.domain.job.progress import LISTENERS
from vtrr_django.domain.job.refusals import SKIPPED_BASE
from vtrr_django.domain.job.room import ROOM_OPTION, request_of
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.domain.payloads.payload import dump_result
from vtrr_django.exceptions import (
    JobStopped,
    Snooze,
    SoftTimeLimitExceeded,
    ValidationError,
    is_yield,
)
from vtrr_django.execution import error_text
from vtrr_django.execution.causes import drop_tracebacks
from vtrr_django.execution.celery_exceptions import is_celery
from vtrr_django.execution.context import (
    MaxRetriesExceeded,
    Runnable,
    TaskContext,
)
from vtrr_django.execution.database_wait import may_be_outage
from vtrr_django.execution.enqueued import ENQUEUED, Enqueued
from vtrr_django.execution.hooks import call_hook
from vtrr_django.execution.job_options import RestoredContext, check_expiry
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.outcomes import (
    UNKNOWN_TASK_DELAY,
    fail,
    fail_stopped,
    is_fatal,
    postpone,
    requested_outcome,
    run_again_or_fail,
)
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.execution.yielding import check_path, open_steps
from vtrr_django.steps.calls import RESUMABLE

MAX_LOGGED_TASK_NAMES = 1000

MOVED_TASK_ADVICE = (
    "A task that moves to another queue must also stay on the old one until its jobs there have "
    'finished. See "Moving a task" in docs/reference/tasks.md.'
)


class Runner:
    """Runs jobs in the calling thread. Without a watchdog, time limits are not enforced.

    Each ``run_`` method adds what its name says, and then calls the next one.
    """

    def __init__(self, watchdog: Watchdog | None = None) -> None:
        self._watchdog = watchdog
        self._unknown_tasks: set[tuple[str, str]] = set()
        self._lock = threading.Lock()

    def run(self, lease: Lease) -> None:
        """Run a job and set ``lease.outcome``. If it has no outcome, stop renewing the lease."""
        try:
            # A step that keeps the job from starting has set its outcome.
            if (
                _is_unpaused(lease)
                and (runnable := self._find_task(lease)) is not None
                and _decode_arguments(lease)
                and _may_start(lease, runnable)
            ):
                context = self.make_context(runnable, lease)
                # Context variables, such as Django's active language, must not reach the next job.
                lease.outcome = own_context().run(self.run_as_current, lease, context)
                self.free_locals(context)
        finally:
            if lease.outcome is None:
                lease.tracker.drop(lease, "died")
        if logger.isEnabledFor(logging.DEBUG):
            logger.debug(
                'Job %s finished with outcome "%s".',
                label(lease.job),
                lease.outcome.kind.value if lease.outcome else lease.dropped_as or "lost",
                extra=lease.log_extra,
            )

    def _find_task(self, lease: Lease) -> Runnable | None:
        if (runnable := self.resolve(lease)) is None:
            lease.outcome = postpone(lease, UNKNOWN_TASK, Cause.UNKNOWN_TASK)
        elif reason := self.refusal(runnable):
            if self._should_log(lease.tracker.name, lease.job.task_name):
                _log_refusal(lease, runnable, reason)
            lease.outcome = postpone(lease, reason, Cause.UNKNOWN_TASK)
            return None
        return runnable

    def refusal(self, runnable: Runnable) -> str | None:
        """Return one of ``REFUSALS`` if running a task here could harm other tenants."""
        base = runnable.options.base
        is_custom = isinstance(base, type) and not base.__module__.startswith("celery.")
        return SKIPPED_BASE if is_custom else None

    def run_as_current(self, lease: Lease, context: TaskContext) -> Outcome | None:
        job, tracker, runnable = lease.job, lease.tracker, context.runnable
        CURRENT_JOB.set(job)
        ENQUEUED.set(Enqueued(job))
        call_hook(tracker.hooks.before_job, tracker.worker_id, job)
        set_job_tenant(job.partition_key)
        LISTENERS[job.token] = monitor = tracker.monitor
        RESUMABLE[job.token] = partial(open_steps, lease, runnable)
        restored = RestoredContext(lease) if tracker.propagators else None
        lease.thread = threading.get_ident()
        try:
            outcome = self.run_to_outcome(lease, context, restored)
            if restored is not None and outcome is not None and request_of(outcome):
                restored.raised = None  # A trace must not show an error.
            return outcome
        finally:
            lease.thread = 0
            if lease.forced:  # Another job of this thread would end with the process.
                try:
                    threading.Event().wait()
                finally:  # The stop's exception may arrive this late.
                    threading.Event().wait()
            RESUMABLE.pop(job.token, None)
            EARLIER_CALLS.pop(job.token, None)
            if restored is not None:
                restored.leave()
            call_hook(tracker.hooks.after_job, tracker.worker_id, job)
            try:
                if tracker.database and may_be_outage(context.ended_by, context.pending_retry):
                    tracker.check_database()
                if monitor.watches:
                    token = None if lease.saved and not lease.lost else job.token
                    monitor.end(job, token, tracker.setup.store_connections)
            finally:
                LISTENERS.pop(job.token, None)

    def run_to_outcome(
        self, lease: Lease, context: TaskContext, restored: RestoredContext | None
    ) -> Outcome | None:
        job, runnable = lease.job, context.runnable
        lease.started_at = started_at = time.monotonic()
        has_started = False
        try:
            if restored is not None:
                restored.enter()
            if job.options is not None or lease.tracker.monitor.requests:
                lease.tracker.monitor.begin(job)
                check_expiry(lease)
            has_started = True
            _start(lease, context)
            outcome = self.run_in_scope(lease, context)
        except BaseException as exc:  # noqa: BLE001 - the exception decides the outcome
            # 0 means that it never started, and Windows' clock may not have advanced.
            lease.runtime = max(time.monotonic() - started_at, 1e-6) if has_started else 0.0
            if restored is not None:
                restored.raised = exc
            context.ended_by = exc
            if lease.saved:
                message = "Job %s raised an exception after its transaction had ended."
                logger.exception(message, label(job), extra=lease.log_extra)
                return _ended(lease, runnable, lease.outcome)
            if not lease.overdue:
                return _ended(lease, runnable, self.handle_exception(exc, lease, context))
        else:
            if outcome is not None:
                return _ended(lease, runnable, outcome)
        logger.warning(
            "Job %s finished after its %s. Its result was discarded.",
            label(job),
            "forced stop" if lease.forced else "hard time limit",
            extra=lease.log_extra,
        )
        return None

    def run_in_scope(self, lease: Lease, context: TaskContext) -> Outcome | None:
        """Run the task in ``TENANT_SCOPE``. Return its outcome, or None past the hard limit."""
        outcome, atomic = None, context.runnable.options.atomic
        call = partial(self.run_to_completion, lease, context)
        try:
            outcome = lease.tracker.source.call_in_scope(lease, call, atomic=atomic)
        finally:
            if lease.steps is not None:
                error = None if _is_interruption(sys.exception()) else sys.exception()
                failure = error and (context.pending_retry or error)
                is_request = failure is context.pending_retry or isinstance(failure, Snooze)
                lease.steps.close(
                    has_returned=outcome is not None, failure=failure, is_request=is_request
                )
        return outcome

    def run_to_completion(self, lease: Lease, context: TaskContext) -> Outcome | None:
        """Complete a job that has returned, unless it has caught a stop, a yield or a retry."""
        value = self.run_checking_steps(lease, context)
        if lease.tracker.monitor.has_noticed(lease.job):
            raise JobStopped
        if lease.steps is not None:
            lease.steps.hooks.check()
        if context.pending_retry is not None:
            raise context.pending_retry
        if lease.overdue:
            return None
        if STEPS_OPTION in (lease.job.options or ()):
            check_path(lease, context.runnable)
        job, result = lease.job, None
        if context.runnable.options.store_result:
            result = dump_result(value, max_bytes=lease.tracker.config.max_result_bytes)
        lease.runtime = runtime = time.monotonic() - (lease.started_at or 0.0)
        return Outcome(
            kind=OutcomeKind.ACK,
            job_id=job.id,
            token=job.token,
            runtime=runtime,
            result=result,
            job=job,
        )

    def run_checking_steps(self, lease: Lease, context: TaskContext) -> object:
        """Run the task and return its value. Raise a misuse of ``step()`` even if it was caught."""
        try:
            return self.run_with_limits(lease, context)
        except Exception as exc:
            if not (context.runnable.options.atomic and is_celery(exc, "Ignore")):
                raise
            return None  # Ignore completes the job, so its writes must be committed.
        finally:
            hide_idle_loop()
            if lease.steps is not None and lease.steps.hooks.refusal is not None:
                context.pending_retry = None
                raise lease.steps.hooks.refusal

    def run_with_limits(self, lease: Lease, context: TaskContext) -> object:
        runnable = context.runnable
        if self._watchdog is not None and (runnable.soft_time_limit or runnable.time_limit):
            return self._watchdog.call(lease, runnable, context)
        return runnable.run(context, lease.job)

    def make_context(self, runnable: Runnable, lease: Lease) -> TaskContext:
        return TaskContext(runnable, lease.job, lease.tracker.worker_id)

    def free_locals(self, context: TaskContext) -> None:
        """Let go of the variables that an ended attempt's exceptions refer to."""
        if context.ended_by is not None:
            drop_tracebacks(context.ended_by, context.pending_retry, context.given_up)

    def handle_exception(
        self, exc: BaseException, lease: Lease, context: TaskContext
    ) -> Outcome | None:
        """Decide whether a job that raised an exception is retried, snoozed or failed."""
        if is_fatal(exc) and exc is not context.given_up:
            logger.error(
                "Job %s raised %s, which is treated as a worker crash. It will be reclaimed when "
                "its lease expires.",
                label(lease.job),
                type(exc).__name__,
                exc_info=exc,
                extra=lease.log_extra,
            )
            return None
        if isinstance(exc, JobStopped) or lease.tracker.monitor.should_stop(lease.job):
            return fail_stopped(lease, exc)
        try:
            if outcome := requested_outcome(lease, context.pending_retry or exc, context.runnable):
                return outcome
        except BaseException as error:  # noqa: BLE001 - an invalid delay or reason fails the job
            return fail(lease, error)
        reason = ""
        if isinstance(exc, SoftTimeLimitExceeded) and not exc.args:
            limit = context.runnable.soft_time_limit  # None if it came from a Celery message.
            length = "" if limit is None else f" of {limit} s"
            reason = f"SoftTimeLimitExceeded: The job exceeded its soft time limit{length}."
        if isinstance(exc, (ValidationError, MaxRetriesExceeded)) or exc is context.given_up:
            return fail(lease, exc, reason)
        return run_again_or_fail(lease, exc, context.runnable, reason)

    def resolve(self, lease: Lease) -> Runnable | None:
        """Return the job's task, or None if this process cannot run it."""
        queue, task_name = lease.tracker.name, lease.job.task_name
        if lease.job.options is not None and CELERY_MESSAGE in lease.job.options:
            if self._should_log(queue, CELERY_MESSAGE):
                logger.error(
                    "Queue %s holds Celery messages, which this worker postpones. Run them on "
                    'Celery workers that call make_fair(), or use "manage.py vtrr_send_to_celery".',
                    queue,
                    extra=lease.log_extra,
                )
            return None
        try:
            runnable = lease.tracker.source.resolve_job(lease.job)
        except BaseException:  # noqa: BLE001 - importing a task can raise anything
            if self._should_log(queue, task_name):
                logger.exception(
                    "Could not load task %r on queue %s. Its jobs are postponed by %d s at a "
                    "time. Fix the error and restart this worker. If you have moved a Django task, "
                    "import it in its old module too.",
                    task_name,
                    queue,
                    UNKNOWN_TASK_DELAY,
                    extra=lease.log_extra,
                )
            return None
        if runnable is not None:
            return runnable
        if self._should_log(queue, task_name):
            _log_unknown_task(lease)
        return None

    def _should_log(self, queue: str, task_name: str) -> bool:
        with self._lock:
            logged = self._unknown_tasks
            if (queue, task_name) in logged or len(logged) >= MAX_LOGGED_TASK_NAMES:
                return False
            logged.add((queue, task_name))
            return True


def _log_unknown_task(lease: Lease) -> None:
    task_name = lease.job.task_name
    if other := lease.tracker.source.other_queue_with(task_name):
        advice = f"It is registered on queue {other}. {MOVED_TASK_ADVICE}"
    else:
        advice = (
            "Define the task in the tasks.py of an installed app, or import it there, and restart "
            "the worker. Or cancel the jobs."
        )
    logger.error(
        "Task %r is not registered on queue %s in this worker. Its jobs are postponed by %d s at a "
        "time without using a retry. %s",
        task_name,
        lease.tracker.name,
        UNKNOWN_TASK_DELAY,
        advice,
        extra=lease.log_extra,
    )


def _log_refusal(lease: Lease, runnable: Runnable, reason: str) -> None:
    task, base = repr(lease.job.task_name), runnable.options.base
    if reason == SKIPPED_BASE:
        task += f" with base={base.__module__}.{base.__qualname__}"
    logger.error(
        "This worker refuses task %s on queue %s. Its jobs are postponed by %d s at a time without "
        "using a retry. %s",
        task,
        lease.tracker.name,
        UNKNOWN_TASK_DELAY,
        reason,
        extra=lease.log_extra,
    )


def _is_unpaused(lease: Lease) -> bool:
    """Release a job that was leased before a pause, or set aside that of a paused task."""
    source, job = lease.tracker.source, lease.job
    if lease.received_at < lease.tracker.monitor.paused_at:
        lease.outcome = lease.release_outcome()
        return False
    if not source.may_be_paused(job):
        return True
    with lease.tracker.setup.store_connections():
        if outcome := source.set_aside([job]).get(job.token):
            lease.outcome = outcome
    return outcome is None


def _decode_arguments(lease: Lease) -> bool:
    """Restore the types of the job's arguments. If that fails, fail the job and return False."""
    if lease.job.options is None:
        return True
    try:
        lease.job = lease.job.decoded()
    except ValidationError as error:
        lease.outcome = fail(lease, error)
    return lease.outcome is None


def _may_start(lease: Lease, runnable: Runnable) -> bool:
    """Return False if a job must wait for its lock, an identical job or room in a backlog."""
    job, has_lock = lease.job, bool(runnable.has_lock)
    may_wait = job.options is not None and (lock_of(job.options) or ROOM_OPTION in job.options)
    if (job.msg_id and is_unique(job.msg_id)) or has_lock or may_wait:
        try:
            with lease.tracker.setup.store_connections():
                started = lease.tracker.source.start(job, task_has_lock=has_lock)
        except Exception as error:  # noqa: BLE001 - it must not use up one of the job's retries
            lease.tracker.outage.failed(error)
            started = postpone(lease, error_text.reason(error))
        if isinstance(started, Outcome):
            lease.outcome = started
        else:
            lease.job = started
    return lease.outcome is None


def _start(lease: Lease, context: TaskContext) -> None:
    try:
        lease.tracker.source.job_started(lease.job, lease.tracker.worker_id)
    except Exception:  # noqa: BLE001 - a receiver must not fail the job
        logger.exception("A job_started receiver raised an exception.", extra=lease.log_extra)
    context.runnable.started(lease, context)


def _ended(lease: Lease, runnable: Runnable, outcome: Outcome | None) -> Outcome | None:
    if outcome is None:
        return None
    try:
        runnable.ended(lease, outcome)
    except BaseException:  # noqa: BLE001 - a receiver may raise anything, even SystemExit
        logger.exception("A task_finished receiver raised an exception.", extra=lease.log_extra)
    if outcome.kind is OutcomeKind.RETRY and runnable.options.store_result:
        return replace(outcome, log_attempt=True)
    return outcome


def _is_interruption(exc: BaseException | None) -> bool:
    return exc is not None and (is_yield(exc) or isinstance(exc, JobStopped) or is_fatal(exc))
