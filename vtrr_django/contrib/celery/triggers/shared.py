"""Run a job of a queue that has several tasks.

Celery chooses a message's hooks and time limits before its job is known. The triggers of such a
queue therefore go to a task that has neither, and this module applies those of the job's own task.
Retry messages and ordinary calls name the right task, so they don't come here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from copy import copy
from typing import Any, cast

from billiard.einfo import ExceptionInfo
from celery import signals, states
from celery.exceptions import Ignore, Reject
from celery.exceptions import Retry as CeleryRetry

from vtrr_django.contrib.celery.internals import as_current_task, send_for
from vtrr_django.contrib.celery.triggers.runner import TASK, CeleryAttempt, CeleryRunner
from vtrr_django.domain.job import LeasedJob, Outcome
from vtrr_django.execution.connections.hooks import sessions_of
from vtrr_django.execution.context import Runnable, TaskContext
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.logs import label, logger


@contextmanager
def switch_task(trigger: Any, task: Any, job: LeasedJob) -> Iterator[None]:
    """Make a job's Celery task the current one, with a copy of the trigger's request."""
    # Celery reads these when it logs the trigger's result and sends its signals.
    trigger.request.update(shadow=job.task_name, vtrr_throws=task.throws)
    trigger.request.update(args=job.args, kwargs=job.kwargs, vtrr_job=job)
    request = copy(trigger.request)
    limits = [task.time_limit, task.soft_time_limit]  # A retry message inherits these.
    request.update(task=task.name, shadow=None, timelimit=limits)
    token = TASK.set(task)
    try:
        with as_current_task(task, request):
            yield
    finally:
        TASK.reset(token)


class SharedRunner(CeleryRunner):
    """Calls ``before_start``, and enforces the time limits that Celery would."""

    is_shared = True

    def make_context(self, runnable: Runnable, lease: Lease) -> TaskContext:
        attempt, job = cast("CeleryAttempt", super().make_context(runnable, lease)), lease.job
        with sessions_of(job.partition_key):
            send_for(signals.task_prerun, attempt.task, task=attempt.task, **_details(attempt))
            try:  # This is outside the job's context, so that after_return can reset its variables.
                attempt.task.before_start(attempt.celery_request.id, job.args, job.kwargs)
            except BaseException as error:  # noqa: BLE001 - raised again as the job's exception
                attempt.start_error = error
        return attempt

    def run_with_limits(self, lease: Lease, context: TaskContext) -> object:
        attempt = cast("CeleryAttempt", context)
        if attempt.start_error is not None:
            raise attempt.start_error
        attempt.value = super().run_with_limits(lease, attempt)
        return attempt.value


def call_hooks(
    attempt: CeleryAttempt,
    outcome: Outcome | None,
    report: Callable[[CeleryAttempt, Outcome | None], None],
) -> None:
    """Call the hooks and receivers that Celery would call if ``report`` were the job's task."""
    task, request = attempt.task, attempt.celery_request

    def call(name: str, *args: Any) -> None:
        try:
            getattr(task, name)(*args)
        except Exception:  # noqa: BLE001 - the outcome is already saved
            text = "The %s hook of job %s raised an exception."
            logger.exception(text, name, label(attempt.job), extra=attempt.lease.log_extra)

    message = request.id, request.args, request.kwargs
    details, value = _details(attempt), attempt.value
    try:
        report(attempt, outcome)
    except (Ignore, Reject) as error:  # Celery has no hooks for these.
        state, value = states.IGNORED if isinstance(error, Ignore) else states.REJECTED, error
    except CeleryRetry as retry:
        state, value, info = states.RETRY, retry, ExceptionInfo()
        call("on_retry", retry.exc, *message, info)
        send_for(signals.task_retry, task, request=request, reason=retry, einfo=info)
    except Exception as error:  # noqa: BLE001 - the trigger reports it to Celery as well
        state, value, info = states.FAILURE, error, ExceptionInfo()
        call("on_failure", error, *message, info)
        # A variable with the traceback would make a cycle, which keeps the job's locals alive.
        failure = {"exception": error, "einfo": info}
        send_for(signals.task_failure, task, traceback=error.__traceback__, **failure, **details)
    else:
        state = states.SUCCESS
        call("on_success", value, *message)
        send_for(signals.task_success, task, result=value, runtime=attempt.lease.runtime)
    if state in states.READY_STATES:
        call("after_return", state, value, *message, None)
    send_for(signals.task_postrun, task, task=task, retval=value, state=state, **details)


def _details(attempt: CeleryAttempt) -> dict[str, Any]:
    request = attempt.celery_request
    return {"task_id": request.id, "args": request.args, "kwargs": request.kwargs}
