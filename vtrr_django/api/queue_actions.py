"""Handlers that enqueue and requeue jobs, and pause, throttle and resume queues."""

from __future__ import annotations

from datetime import datetime
from typing import Any, Final

from vtrr_django.api import request_schemas, response_schemas
from vtrr_django.api.endpoint import ApiCall, route
from vtrr_django.api.request_schemas import MAX_REQUEUED, Partition, Publish, Throttle
from vtrr_django.api.response_schemas import Done, Ids
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import field_time
from vtrr_django.domain.hints import question
from vtrr_django.domain.http.protocol import GENERATED_IDS_HEADER, QUOTA_STATUS
from vtrr_django.domain.job.own_ids import with_generated_id
from vtrr_django.domain.job.requeued import Requeued
from vtrr_django.domain.payloads.payload import restore_arguments
from vtrr_django.domain.payloads.typed_values import unpack
from vtrr_django.domain.values import child_path, describe
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.all_tenants import ALL_TENANTS
from vtrr_django.queues.by_task.names import closest_names
from vtrr_django.queues.enqueuing.enqueue import enqueue
from vtrr_django.queues.enqueuing.insertion import Exempt
from vtrr_django.queues.limits.waiters import for_remote_job
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.requeue import Requeue, failed_jobs
from vtrr_django.tasks.discovery import load_tasks

_STEER: Final = "vtrr_django.steer_queues"
_HEADERS: Final = {
    GENERATED_IDS_HEADER: {
        "type": "integer",
        "enum": [1],
        "description": (
            "Send it if the ids are new UUIDv7 values that only make this request safe to repeat. "
            "They are then forgotten with their jobs' history, instead of after a day."
        ),
    },
}


@route(
    "POST",
    "/{queue}/jobs",
    permission="vtrr_django.enqueue_jobs",
    headers=_HEADERS,
    body=Publish,
    response=Ids,
    status=201,
    errors={
        409: "A different job already has this id.",
        QUOTA_STATUS: "A tenant would exceed its PARTITION_BACKLOG. No jobs were stored.",
    },
)
def publish(call: ApiCall) -> dict[str, Any]:
    """Enqueue jobs.

    Send one job or a list. Either all jobs are stored or none are. To make the request safe to
    repeat, give each job an id or a msg_id. Arguments aren't checked against the task's signature,
    because the worker may run another version of the task or be written in another language.
    """
    if call.queue.holds_for:
        problem = "make_fair() uses this queue, so it only runs tasks that are sent with Celery."
        raise ValidationError("queue", problem)
    jobs = call.data.get("jobs", [call.data])
    path = "jobs" if "jobs" in call.data else ""
    if call.queue.config.celery_queue is not None:
        for index, job in enumerate(jobs):
            _check_celery_task(call.queue, job["task"], f"jobs[{index}].task" if path else "task")
    items = [
        _with_options(job, f"jobs[{index}]" if path else "") if "options" in job else job
        for index, job in enumerate(jobs)
    ]
    exempt = Exempt.BACKLOG if call.data.get("successor") else Exempt.NOTHING
    if (generated := call.request.headers.get(GENERATED_IDS_HEADER)) not in (None, "1"):
        raise ValidationError(GENERATED_IDS_HEADER, "Must be 1, or be omitted.")
    adjust = with_generated_id if generated else None
    waited = call.data.get("waited")
    with for_remote_job(None if waited is None else waited.get("lock", "")):
        return {"ids": enqueue(call.queue, items, path=path, exempt=exempt, adjust=adjust)}


def _with_options(job: dict[str, Any], path: str) -> dict[str, Any]:
    """Convert a job's payload options back to what was passed, so that it is validated again."""
    options = job["options"]
    args, kwargs = restore_arguments(job.get("args", []), job.get("kwargs", {}), options, path)
    context = unpack(options.get("context", {}), child_path(path, "context"))
    return {**options, **job, "args": args, "kwargs": kwargs, "context": context}


def _check_celery_task(queue: Queue, task: object, path: str) -> None:
    """Reject a job that Celery would never run."""
    if not isinstance(task, str) or queue.resolve(task) is not None:
        return  # enqueue() rejects other types.
    load_tasks()  # The server may have imported only some of them.
    if queue.resolve(task) is None:
        hint = question(closest_names(task, queue.runnables))
        raise ValidationError(
            path,
            f"Celery runs queue {queue.name!r}, but the task {describe(task)} is not registered on "
            f"this server. Check its name, or define it in the tasks.py of an installed app.{hint}",
        )


@route(
    "POST",
    "/{queue}/requeue",
    permission="vtrr_django.requeue_jobs",
    body=request_schemas.Requeue,
    response=response_schemas.Requeued,
)
def requeue(call: ApiCall) -> dict[str, Any]:
    """Requeue failed jobs.

    Send either ids or limit. Each job keeps its id, and its retry count is reset. With limit,
    stopped jobs and the members of cancelled batches are skipped.
    """
    if ("ids" in call.data) == ("limit" in call.data):
        raise ValidationError("ids", "Specify exactly one of ids and limit.")
    if "ids" in call.data:
        if "failed_until" in call.data:
            raise ValidationError("failed_until", "Cannot be combined with ids.")
        result = call.queue.requeue(call.data["ids"])
    else:
        result = _requeue_page(call.queue, call.data["limit"], call.data.get("failed_until"))
    without_callback = sorted(result.without_callback)
    return {"ids": result, "skipped": result.skipped, "without_callback": without_callback}


def _requeue_page(queue: Queue, limit: int, until: datetime | None) -> Requeued:
    """A client repeats a request that has reached the largest limit, so its batches wait for it."""
    operation, rows = Requeue.paged(queue), failed_jobs(queue)
    if until is not None:
        rows = rows.filter(failed_at__lte=field_time(to_microseconds(until)))
    result = operation.oldest(queue, rows, limit)
    if len(result) < MAX_REQUEUED:
        operation.end([queue])
    return result


@route("POST", "/{queue}/pause", permission=_STEER, body=Partition, response=Done)
def pause(call: ApiCall) -> dict[str, Any]:
    """Pause a queue or one tenant. Running jobs will finish. No new jobs will start."""
    call.queue.pause(call.data.get("partition_key", ALL_TENANTS))
    return {"done": True}


@route("POST", "/{queue}/throttle", permission=_STEER, body=Throttle, response=Done)
def throttle(call: ApiCall) -> dict[str, Any]:
    """Start no jobs of a queue or one tenant for a while.

    Throttling a queue also throttles the queues that share its RATE. This never shortens an
    earlier throttle. To end one, use the resume route.
    """
    key = call.data.get("partition_key", ALL_TENANTS)
    call.queue.throttle(call.data["seconds"], key)
    return {"done": True}


@route("POST", "/{queue}/resume", permission=_STEER, body=Partition, response=Done)
def resume(call: ApiCall) -> dict[str, Any]:
    """Resume a queue or one tenant. Resuming a queue does not resume its paused tenants."""
    call.queue.resume(call.data.get("partition_key", ALL_TENANTS))
    return {"done": True}
