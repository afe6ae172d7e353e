"""Turn what a job has raised into its outcome, and log that."""

from __future__ import annotations

import logging
import traceback
from dataclasses import replace
from typing import Any

from vtrr_django.domain.job import Cause, Outcome, OutcomeKind
from vtrr_django.domain.values import check_delay
from vtrr_django.exceptions import (
    Discard,
    JobExpired,
    JobStopped,
    QuotaExceeded,
    Retry,
    Snooze,
    is_yield,
)
from vtrr_django.execution import error_text
from vtrr_django.execution.celery_exceptions import is_celery
from vtrr_django.execution.context import (
    Runnable,
    seconds_until,
)
from vtrr_django.execution.enqueued import CANNOT_WAIT, ENQUEUED, Enqueued
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger, omit_discard_traceback

UNKNOWN_TASK_DELAY = 5.0

FATAL_EXCEPTIONS = (SystemExit, KeyboardInterrupt, GeneratorExit)
"""A job that raises one of these counts as a crash: it has no outcome, and its lease expires."""


def is_fatal(exc: BaseException) -> bool:
    """Return whether an exception is treated as a worker crash."""
    if isinstance(exc, BaseExceptionGroup):
        return exc.subgroup(FATAL_EXCEPTIONS) is not None
    return isinstance(exc, FATAL_EXCEPTIONS)


def requested_outcome(lease: Lease, exc: Any, runnable: Runnable) -> Outcome | None:
    """Return the outcome that an exception such as ``Snooze`` asks for, or None for an error."""
    match exc:
        case Snooze():
            delay = check_delay(exc.delay, "Snooze.delay")
            return make_outcome(OutcomeKind.SNOOZE, lease, delay=delay)
        case Discard():
            # The Tasks framework also logs the failure. If its loggers were created on import,
            # disable_existing_loggers could turn them off.
            for name in ("django.tasks", "django_tasks"):
                logging.getLogger(name).addFilter(omit_discard_traceback)
            return fail(lease, exc, error_text.given_reason(exc.reason))
        case Retry():
            return _retry(lease, exc.exc, check_delay(exc.delay, "Retry.delay"))
        case JobExpired():
            logger.warning("Job %s did not run. %s", label(lease.job), exc, extra=lease.log_extra)
            return make_outcome(OutcomeKind.FAIL, lease, exc=exc.with_traceback(None))
        case _ if is_yield(exc):
            # Left to the garbage collector, an open cursor would be closed during another query.
            traceback.clear_frames(exc.__traceback__)
            logger.info("Job %s yielded. %s", label(lease.job), exc, extra=lease.log_extra)
            return replace(make_outcome(OutcomeKind.RELEASE, lease, reason=str(exc)), yielded=True)
    return _celery_outcome(lease, exc, runnable)


def _celery_outcome(lease: Lease, exc: Any, runnable: Runnable) -> Outcome | None:
    if is_celery(exc, "Ignore"):
        return make_outcome(OutcomeKind.ACK, lease)
    if is_celery(exc, "Reject"):
        reason = error_text.given_reason(exc.reason, "Rejected: ")
        return postpone(lease, reason) if exc.requeue else fail(lease, exc, reason)
    if is_celery(exc, "Retry"):  # It didn't come from self.retry(), which checks the limit itself.
        if runnable.max_retries is not None and lease.job.delivery_count >= runnable.max_retries:
            return fail(lease, exc)
        delay = runnable.default_retry_delay if exc.when is None else seconds_until(exc.when)
        return _retry(lease, exc.exc, check_delay(delay or 0, "Retry.when"))
    return None


def run_again_or_fail(lease: Lease, exc: BaseException, runnable: Runnable, reason: str) -> Outcome:
    """Apply the retry policy to an error, or let the job wait for room in a full backlog."""
    if isinstance(exc, QuotaExceeded):
        if outcome := _wait_for_room(lease, exc):
            return outcome
        reason = error_text.given_reason(f"{error_text.reason(exc)} {CANNOT_WAIT}")
    delay = _retry_delay(lease, exc, runnable)
    return fail(lease, exc, reason) if delay is None else _retry(lease, exc, delay, reason)


def _wait_for_room(lease: Lease, exc: QuotaExceeded) -> Outcome | None:
    """Snooze a job, or fail it if its jobs can never fit. Return None if it must not run again."""
    enqueued = ENQUEUED.get() or Enqueued(lease.job)
    if exc.requested > exc.limit:
        return fail(lease, exc)
    if (needed := enqueued.needed(exc)) > exc.limit:
        # The transaction's earlier calls were rolled back, so report them all as one.
        whole = QuotaExceeded(
            exc.queue, exc.partition_key, exc.limit, exc.count + exc.requested - needed, needed
        )
        return fail(lease, exc, error_text.reason(whole))
    has_progressed = lease.steps is not None and lease.steps.state.has_progressed
    if (request := enqueued.request(exc, has_progressed=has_progressed)) is None:
        return None
    logger.info(
        "Job %s is waiting for room for %d jobs in the backlog of tenant %r in queue %s.",
        *(label(lease.job), needed, exc.partition_key, exc.queue),
        extra=lease.log_extra,
    )
    return make_outcome(OutcomeKind.SNOOZE, lease, delay=request.delay(), reason=request.reason)


def fail_stopped(lease: Lease, exc: BaseException) -> Outcome:
    """Fail a job that was asked to stop, whatever it raised."""
    logger.warning("Job %s was stopped.", label(lease.job), extra=lease.log_extra)
    stopped = JobStopped(*exc.args) if isinstance(exc, JobStopped) else JobStopped()
    stopped.__cause__ = exc.__cause__ if isinstance(exc, JobStopped) else exc
    stopped.__traceback__ = exc.__traceback__
    return make_outcome(OutcomeKind.FAIL, lease, exc=stopped, cause=Cause.STOPPED)


def _retry_delay(lease: Lease, exc: BaseException, runnable: Runnable) -> float | None:
    try:
        delay = runnable.retry_delay(exc, lease.job)
        return None if delay is None else check_delay(delay, "retry_delay")
    except BaseException:  # noqa: BLE001 - a broken policy must not lose the job
        logger.exception(
            "Job %s will not be retried because its retry policy raised an exception.",
            label(lease.job),
            extra=lease.log_extra,
        )
        return None


def _retry(lease: Lease, exc: BaseException | None, delay: float, reason: str = "") -> Outcome:
    reason = reason or error_text.reason(exc)
    log_retry(lease, exc, delay, reason)
    return make_outcome(OutcomeKind.RETRY, lease, delay=delay, reason=reason, exc=exc)


def log_retry(lease: Lease, exc: BaseException | None, delay: float, reason: str) -> None:
    """Log that a job will be retried."""
    extra = {**lease.log_extra, "error_class": error_text.error_class(exc)}
    logger.warning(
        "Job %s will be retried in %.1f s: %s", label(lease.job), delay, reason, extra=extra
    )


def fail(lease: Lease, exc: BaseException, reason: str = "") -> Outcome:
    """Log a permanent failure and return its outcome."""
    reason = reason or error_text.reason(exc)
    extra = {**lease.log_extra, "error_class": error_text.error_class(exc)}
    logger.error("Job %s failed: %s", label(lease.job), reason, exc_info=exc, extra=extra)
    return make_outcome(OutcomeKind.FAIL, lease, reason=reason, exc=exc)


def postpone(lease: Lease, reason: str, cause: Cause | None = None) -> Outcome:
    """Return the outcome of a job that this worker cannot run now. It doesn't use a retry."""
    delay = UNKNOWN_TASK_DELAY
    return make_outcome(OutcomeKind.SNOOZE, lease, delay=delay, reason=reason, cause=cause)


def make_outcome(
    kind: OutcomeKind,
    lease: Lease,
    *,
    delay: float = 0.0,
    reason: str = "",
    exc: BaseException | None = None,
    cause: Cause | None = None,
) -> Outcome:
    """Build an outcome with the job's run time and the details of its exception."""
    details = {} if exc is None else error_text.describe_exception(exc)
    if reason:
        details["reason"] = reason
    return Outcome(
        kind=kind,
        job_id=lease.job.id,
        token=lease.job.token,
        delay=delay,
        job=lease.job,
        runtime=lease.runtime or 0.0,
        before_start=not lease.runtime,
        cause=cause,
        **details,
    )
