"""Handlers for batches, progress and stopping jobs."""

from __future__ import annotations

from dataclasses import asdict
from typing import Any

from vtrr_django.api.endpoint import ApiCall
from vtrr_django.api.responses import ApiError
from vtrr_django.api.tokens import decode_token
from vtrr_django.domain.job.batch_status import BatchStatus
from vtrr_django.domain.job.progress import UNKNOWN_TIME, Report, check_progress, has_stop_option
from vtrr_django.domain.payloads.payload import load_options


def batches(call: ApiCall) -> dict[str, Any]:
    """Return a page of batches, newest first."""
    return {"batches": [asdict(batch) for batch in call.queue.batches(**call.data)]}


def batch(call: ApiCall) -> dict[str, Any]:
    """Return one batch."""
    return _found(call, call.queue.find_batch(call.data["id"]))


def cancel_batch(call: ApiCall) -> dict[str, Any]:
    """Cancel a batch and return it."""
    return _found(call, call.queue.cancel_batch(call.data["id"]))


def _found(call: ApiCall, batch: BatchStatus | None) -> dict[str, Any]:
    if batch is None:
        raise ApiError(404, f"Batch {call.data['id']} was not found in queue {call.queue.name}.")
    return asdict(batch)


def stop(call: ApiCall) -> dict[str, Any]:
    """Cancel a waiting job, or ask a running one to stop."""
    return {"result": call.queue.stop(call.data["id"])}


def progress(call: ApiCall) -> dict[str, Any]:
    """Save the progress of a remote worker's jobs, and return which of them should stop."""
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
