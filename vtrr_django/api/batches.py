"""Handlers for batches, progress and stopping jobs."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from vtrr_django.api.endpoint import ApiCall, route
from vtrr_django.api.request_schemas import BatchesQuery, CancelBatch, Reports, Stop
from vtrr_django.api.response_schemas import Batch, Batches, Stopped, Stopping
from vtrr_django.api.responses import ApiError
from vtrr_django.api.tokens import decode_token
from vtrr_django.domain.job.batch_status import BatchStatus
from vtrr_django.domain.job.progress import UNKNOWN_TIME, Report, check_progress, has_stop_option
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.health.views import VIEW_QUEUES

_PURGE = "vtrr_django.purge_queues"
_NO_BATCH = {404: "The queue or the batch does not exist."}


@route("GET", "/{queue}/batches", permission=VIEW_QUEUES, query=BatchesQuery, response=Batches)
def batches(call: ApiCall) -> dict[str, Any]:
    """List batches with their counts, newest first."""
    return {"batches": [asdict(batch) for batch in call.queue.batches(**call.data)]}


@route("GET", "/{queue}/batches/{id}", permission=VIEW_QUEUES, response=Batch, errors=_NO_BATCH)
def batch(call: ApiCall) -> dict[str, Any]:
    """Get a batch's counts."""
    return _found(call, call.queue.find_batch(call.data["id"]))


@route(
    "POST",
    "/{queue}/cancel_batch",
    permission=_PURGE,
    body=CancelBatch,
    response=Batch,
    errors=_NO_BATCH,
)
def cancel_batch(call: ApiCall) -> dict[str, Any]:
    """Cancel a batch's waiting jobs, and ask its running jobs to stop. Its callback still runs."""
    return _found(call, call.queue.cancel_batch(call.data["id"]))


def _found(call: ApiCall, batch: BatchStatus | None) -> dict[str, Any]:
    if batch is None:
        raise ApiError(404, f"Batch {call.data['id']} was not found in queue {call.queue.name}.")
    return asdict(batch)


@route("POST", "/{queue}/stop", permission=_PURGE, body=Stop, response=Stopped)
def stop(call: ApiCall) -> dict[str, Any]:
    """Cancel a waiting job, or ask a running one to stop."""
    return {"result": call.queue.stop(call.data["id"])}


@route("POST", "/{queue}/progress", body=Reports, response=Stopping)
def progress(call: ApiCall) -> dict[str, Any]:
    """Report the progress of running jobs, and check whether they should stop.

    Fail a job that stops with the error_class vtrr_django.exceptions.JobStopped.
    """
    reports, stopping = [], []
    for item in call.data["jobs"]:
        job, lease = call.queue.job(item["id"]), decode_token(item["token"])
        stopping.append(bool(job and has_stop_option(load_options(job.payload), job.enqueued_at)))
        if job is not None and lease is not None and "done" in item:
            values = check_progress(item["done"], item.get("total"), item.get("text"))
            enqueued_at = job.enqueued_at or UNKNOWN_TIME
            reports.append(Report(job.id, lease.token, enqueued_at, job.partition_key, values))
    if reports:
        call.queue.source.save_progress(reports)
    return {"stop": stopping}
