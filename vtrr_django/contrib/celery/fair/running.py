"""What surrounds a Celery task in the pool: the record of its start, its tenant and its scope."""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from dataclasses import dataclass
from functools import cache, partial
from typing import Any, Final, NoReturn, cast

from billiard.einfo import ExceptionInfo
from django.db import connections

from vtrr_django.conf import get_settings
from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.threads import call_apart
from vtrr_django.contrib.celery.pool import is_prefork
from vtrr_django.db.deadlines import watch_health_checks
from vtrr_django.domain.context.current_job import CURRENT_JOB
from vtrr_django.domain.context.current_tenant import tenant
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.job import LeasedJob, Renewal
from vtrr_django.domain.job.progress import LISTENERS, ProgressReceiver
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.execution.connections import schemas
from vtrr_django.execution.database_wait import may_be_outage
from vtrr_django.execution.logs import job_extra, label, logger, omit_discard_traceback
from vtrr_django.queues.leasing.scope import call_as_tenant
from vtrr_django.queues.limits.throttles import apply_deferred_throttles
from vtrr_django.queues.queue import get_queue
from vtrr_django.steps.calls import RESUMABLE

NOT_STARTED: Final = "not started"
"""The result that the main process gets instead of the tracer's."""

_UNSCOPED: ContextVar[tuple[Any, str] | None] = ContextVar("vtrr_unscoped", default=None)
"""The task that Celery is about to call, and the tenant whose scope it needs."""

_lock = threading.Lock()


@dataclass(frozen=True)
class Run:
    """What the main process sends to the pool with a message.

    Attributes:
        scoped: Whether ``TENANT_SCOPE`` applies.
        job: None if the message came from the broker.
        started_count: The ``delivery_count`` to record first, if any.
        valid_until: A ``time.monotonic()`` until which the lease needs no check.
    """

    key: str
    scoped: bool
    job: LeasedJob | None = None
    worker_id: str = ""
    started_count: int | None = None
    valid_until: float = 0.0


class _NoProgress:
    """Receives the calls of ``current_job().progress()``, which a Celery task cannot use."""

    def report(self, job: LeasedJob, values: object) -> bool:
        if values is not None:
            _warn_of_progress(job.task_name)
        return False

    def on_pause(self) -> None:
        """Do nothing, because a Celery task cannot yield."""


def _refuse_steps() -> NoReturn:
    raise ValidationError("step", "A task of make_fair() cannot resume. Use @queue.task instead.")


@cache
def _warn_of_progress(task_name: str) -> None:
    message = "The progress() of Celery task %s is not saved. Use Celery's update_state()."
    logger.warning(message, task_name, extra={"task_name": task_name})


def submit(target: Any, run: Run, pool: Any, tracer: Any, *, args: Any, **options: Any) -> Any:
    """Make the pool call ``target``, which takes the arguments of :func:`run_task`."""
    # If a process dies, Celery sends the task's errbacks from the main process.
    for name in ("callback", "error_callback", "timeout_callback"):
        options[name] = tenant(run.key)(options[name])
    return pool.apply_async(target, args=(run, tracer, *args), **options)


def run_task(run: Run, tracer: Callable[..., Any], name: str, *args: Any) -> Any:
    """Call Celery's tracer, which also runs the task's hooks and sends the next tasks.

    The pool calls this in a copy of the context. See ``isolation``.
    """
    if run.job is not None and not _claim(run, run.job):
        return NOT_STARTED
    logging.getLogger("celery.app.trace").addFilter(omit_discard_traceback)
    unscoped = None
    if run.scoped and run.key and get_settings().tenant_scope is not None:
        task = internals.current_app().tasks[name]
        _add_scope(task, args[1].get("hostname"))
        unscoped = (task, run.key)
    CURRENT_JOB.set(run.job)
    _UNSCOPED.set(unscoped)
    try:
        with tenant(run.key):
            if run.job is not None:
                LISTENERS[run.job.token] = cast("ProgressReceiver", _NoProgress())
                RESUMABLE[run.job.token] = _refuse_steps
                queue = get_queue(run.job.queue)
                watch_health_checks(connections[queue.config.database])
                queue.source.job_started(run.job, run.worker_id)
            result = tracer(name, *args)
        if run.job is not None and isinstance(result, tuple) and result[0]:
            _check_database(run.job, internals.exception_of(result[1]))
        return result
    except Exception:
        if is_prefork():
            raise
        return 1, ExceptionInfo(), None  # Other pools would never report the end of the task.
    finally:
        if run.job is not None:
            LISTENERS.pop(run.job.token, None)
            RESUMABLE.pop(run.job.token, None)
            apply_deferred_throttles(run.job)


def _check_database(job: LeasedJob, raised: BaseException) -> None:
    """Find out whether a task's error was caused by an outage, so that the worker then waits."""
    database = get_queue(job.queue).source.database_wait
    if database is not None and may_be_outage(raised):
        with untraced(), repeatable(), suppress(StoreUnavailable):  # The feeder reports an outage.
            call_apart(database.after_error)


def _claim(run: Run, job: LeasedJob) -> bool:
    """Record the start in the store. Return False if that fails, or the lease was lost."""
    queue = get_queue(job.queue)
    if (database := queue.source.database_wait) is not None and database.is_down:
        with untraced(), repeatable(), suppress(StoreUnavailable):  # The feeder reports an outage.
            call_apart(database.poll)  # A pool process has no maintenance thread to do this.
        if database.is_down:
            return False
    if run.started_count is None and time.monotonic() < run.valid_until:
        return True
    renewal = Renewal(job_id=job.id, token=job.token, runtime=0, delivery_count=run.started_count)
    renew = partial(queue.engine.renew, [renewal], lease_seconds=queue.config.lease_seconds)
    problem: object = "Its lease has ended."
    try:
        with untraced(), repeatable():
            if (renew() if queue.engine.transaction_alias is None else call_apart(renew))[0]:
                return True
    except Exception as error:  # noqa: BLE001 - the main process releases the job
        problem = error
    message = "Job %s was not started, and remains in its queue. %s"
    logger.warning(message, label(job), problem, extra=job_extra(job, run.worker_id))
    return False


def _add_scope(task: Any, hostname: str) -> None:
    """Wrap the task's ``__call__()``, where a transaction ends before the result is stored."""
    with _lock:
        if vars(task).get("vtrr_scoped"):
            return
        if not hasattr(type(task).__call__, "vtrr_scoped"):
            type(task).__call__ = _scoped(type(task).__call__, internals.has_own_call(task))
        internals.rebuild_tracer(task, hostname)
        task.vtrr_scoped = True


def _scoped(original: Callable[..., Any], is_own: bool) -> Callable[..., Any]:
    def call(task: Any, /, *args: Any, **kwargs: Any) -> Any:
        unscoped = _UNSCOPED.get()
        if unscoped is None or unscoped[0] is not task:
            return original(task, *args, **kwargs)
        _UNSCOPED.set(None)
        function = partial(original, task) if is_own else task.run
        return _call_in_scope(unscoped[1], task.request, partial(function, *args, **kwargs))

    call.vtrr_scoped = True  # type: ignore[attr-defined]
    return call


def _call_in_scope(key: str, request: Any, call: Callable[[], Any]) -> Any:
    """Enter ``TENANT_SCOPE``, but keep the schema that tenant-schemas-celery has selected."""
    if schema := schemas.of_request(request):
        key = schemas.tenant_in(schema, key)
        if schema == schemas.selected():
            call = schemas.in_selected_schema(call)
    return call_as_tenant(key, call)
