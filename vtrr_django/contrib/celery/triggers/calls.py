"""Ordinary Celery calls to a queue's task, such as those sent before the task was converted."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextvars import ContextVar, copy_context
from dataclasses import replace
from typing import Any

from celery.exceptions import Ignore
from celery.utils.time import maybe_iso8601, maybe_make_aware

from vtrr_django.contrib.celery.broker import (
    CALL,
    KIND,
    RETRIED,
    VTRR_QUEUE_RETRIED,
    VTRR_QUEUE_START,
    logger,
)
from vtrr_django.contrib.celery.reprs import REPRS, has_own_reprs
from vtrr_django.contrib.celery.triggers.runner import RUNNING
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.celery_ids import converted_job_id, converted_msg_id
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.exceptions import StoreUnavailable, ValidationError
from vtrr_django.execution import error_text
from vtrr_django.execution.connections import schemas
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.queues.enqueuing.enqueue import enqueue
from vtrr_django.queues.enqueuing.insertion import Exempt
from vtrr_django.redact import HIDDEN_OPTION
from vtrr_django.tasks.task import Task, unqueued_job
from vtrr_django.tasks.unique import is_unique_call

UNQUEUED: ContextVar[LeasedJob | None] = ContextVar("vtrr_unqueued", default=None)
"""The call that is running outside the queue."""


def is_call(task: Any, request: Mapping[str, Any]) -> bool:
    """Return whether a message is a call to the task's function rather than a trigger."""
    kwargs = request.get("kwargs") or {}
    if request.get("args") or not isinstance(kwargs, Mapping):
        return True
    if kwargs.keys() - {VTRR_QUEUE_START}:
        return RETRIED not in kwargs
    kind = request.get(KIND) or (request.get("headers") or {}).get(KIND)
    if kind is None:
        return _accepts(task, kwargs) and not _may_be_vtrr_queue_trigger(task, request)
    return kind == CALL and _accepts(task, kwargs)


def _accepts(task: Any, kwargs: Mapping[str, Any]) -> bool:
    runnable = task.vtrr_queue.resolve(task.name)
    if not isinstance(runnable, Task):
        return False
    try:
        runnable.check_call((), kwargs, "")
    except ValidationError:
        return False
    return True


def _may_be_vtrr_queue_trigger(task: Any, request: Mapping[str, Any]) -> bool:
    """Recognize the triggers of the vtrr-queue library, which have no ``KIND`` header.

    All were sent to the ``CELERY_QUEUE``. They pass ``is_start``, were sent by another trigger, or
    expect no result.
    """
    name = task.vtrr_queue.config.celery_queue
    if name is None:
        return False
    route = (request.get("delivery_info") or {}).get("routing_key") or name
    if route not in (name, getattr(task.app.amqp.queues.get(name), "routing_key", None)):
        return False
    return bool(
        request.get("ignore_result", True) or request.get("kwargs") or request.get("parent_id")
    )


def convert(task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]) -> object:
    """Store the current message as a job. If that is impossible, run it and return its result.

    Raises:
        Ignore: The job will run later, so Celery must not report a success.
    """
    request, name = task.request, task.name
    payload = kwargs.get(VTRR_QUEUE_RETRIED)
    if isinstance(payload, Mapping) and payload.keys() >= {"task_name", "args", "kwargs"}:
        name, args, kwargs = payload["task_name"], payload["args"], payload["kwargs"]
    if request.chain or request.chord or request.callbacks or request.errbacks:
        reason = "Other Celery tasks depend on its result."
    elif (schema := schemas.of_request(request)) and not schemas.is_scope_key(schema):
        reason = f"TENANT_SCOPE would not select its schema, {schema!r}."
    else:
        try:
            _store_or_resend(task, name, args, kwargs)
        except Exception as error:  # The message is the only copy of the work.
            if request.is_eager and not isinstance(error, ValidationError):
                raise  # The job may have run already, and the caller will see the error.
            reason = error_text.reason(error)
        else:
            raise Ignore
    logger.warning(
        "Celery message %s for task %s cannot become a job, so it is running outside the queue. %s",
        request.id,
        name,
        reason,
        extra={"queue": task.vtrr_queue.name},
    )
    job = unqueued_job(task.vtrr_queue.resolve(task.name), args, kwargs)
    request.vtrr_job = replace(job, id=request.id, delivery_count=request.retries)
    request.vtrr_timeouts = 0
    context = copy_context()
    context.run(RUNNING.set, None)  # An eager call may come from another job.
    context.run(UNQUEUED.set, request.vtrr_job)
    return context.run(task.call_function, request.vtrr_job)


def _store_or_resend(task: Any, name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> None:
    queue, request = task.vtrr_queue, task.request
    schema, retries = schemas.of_request(request), request.retries or 0
    item: dict[str, Any] = {"task": name, "args": args, "kwargs": kwargs, "partition_key": schema}
    if request.expires:
        item["expires"] = maybe_make_aware(maybe_iso8601(request.expires))
    if is_unique_call(item, queue.resolve(name)):  # Its msg_id is taken, so its id finds repeats.
        item["id"] = converted_job_id(request.id)
    else:
        item["msg_id"] = converted_msg_id(request.id)
    reprs = {option: request.get(option) for option in REPRS} if has_own_reprs(task) else {}

    def adjust(job: NewJob) -> NewJob:
        payload = change_options(job.payload, {HIDDEN_OPTION: True}) if reprs else job.payload
        return job._replace(payload=payload, delivery_count=retries)

    if not request.is_eager:
        DjangoHooks().before_store()
    try:
        [job_id] = enqueue(
            queue,
            [item],
            on_commit=False,
            adjust=adjust,
            exempt=Exempt.CONTEXT | Exempt.BACKLOG | Exempt.RERUN | Exempt.SETTINGS,
        )
    except StoreUnavailable as error:
        if request.is_eager:
            raise
        pause = task.vtrr_outage.failed(error)
        task.signature_from_request(countdown=pause, expires=None, **reprs).apply_async()
        return
    task.vtrr_outage.recovered()
    logger.warning(
        "Converted Celery message %s for task %s to job %s, which has %s. Change the sender "
        "to use enqueue(..., partition_key=...).",
        request.id,
        name,
        job_id,
        f"the tenant {schema!r}" if schema else "no tenant",
        extra={"queue": queue.name, "job_id": job_id},
    )
