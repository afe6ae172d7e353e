"""Read-only endpoints for queues, jobs, tenants and statistics. They never return job arguments."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import asdict
from typing import Any, Final

from django.utils.module_loading import import_string

from vtrr_django.api import response_schemas as schemas
from vtrr_django.api.auth import may_read
from vtrr_django.api.endpoint import ApiCall, logger, route
from vtrr_django.api.request_schemas import PartitionsQuery, QueuesQuery
from vtrr_django.api.responses import ApiError
from vtrr_django.api.task_names import unknown_task_note
from vtrr_django.conf import get_settings
from vtrr_django.domain.http.protocol import with_unix_times
from vtrr_django.domain.job import PartitionStats
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.payloads.payload import load_result
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.health.probe import MAX_TENANTS, Probe, overviews
from vtrr_django.health.status import queue_state, state_summary, tenant_state
from vtrr_django.health.views import VIEW_QUEUES, health_response
from vtrr_django.queues.registry import all_queues
from vtrr_django.queues.reports.tenant_lookup import tenant_names
from vtrr_django.redact import redact_result

HIDDEN: Final = "(hidden: requires the see_payloads permission)"
METRICS: Final = "vtrr_django.contrib.prometheus.public_metrics"

_NO_JOB: Final = {404: "The queue or the job does not exist."}
_CRITICAL: Final = {503: "At least one finding is critical."}


def _fields(schema: type, source: object, **values: Any) -> dict[str, Any]:
    """Return the fields that a schema declares. Those not in ``values`` come from ``source``."""
    names = schema.__annotations__
    return {name: values[name] if name in values else getattr(source, name) for name in names}


@route("GET", "/queues", permission=VIEW_QUEUES, query=QueuesQuery, response=schemas.Queues)
def queues(call: ApiCall) -> Any:
    """List all queues with their job counts."""
    if get_settings().standalone and "include" not in call.data:  # As liteworks does.
        return list(get_settings().queues)
    return {"queues": [_serialize(one) for one in overviews(all_queues(), completed=True)]}


def _serialize(probe: Probe) -> dict[str, Any]:
    config, stats, activity = probe.queue.config, probe.stats, probe.activity
    return {
        "queue": probe.queue.name,
        "engine": config.engine,
        "celery_queue": config.celery_queue,
        "paused": None if stats is None else stats.paused,
        "ready": None if stats is None else stats.ready,
        "claimed": None if stats is None else stats.leased,
        "scheduled": None if stats is None else stats.scheduled,
        "partitions_waiting": None if stats is None else stats.partitions_waiting,
        "oldest_wait_seconds": None if stats is None else stats.oldest_wait_seconds,
        "failed": None if activity is None else activity.failed,
        "completed": None if activity is None else activity.completed,
        "workers": None if activity is None else activity.workers,
        "trouble": probe.error or probe.history_error or None,
        "state": queue_state(probe),
        "note": " ".join(filter(None, (state_summary(probe), unknown_task_note(probe)))),
    }


@route("GET", "/{queue}/stats", permission=VIEW_QUEUES, response=schemas.Stats)
def stats(call: ApiCall) -> Any:
    """Get a queue's job counts and its recently completed and failed jobs."""
    data = call.queue.stats()
    if not call.may_see_payloads:
        data["recent_failures"] = [{**job, "reason": HIDDEN} for job in data["recent_failures"]]
    data |= _names(job["partition_key"] for job in data["recent_failures"] + data["recent_runs"])
    return with_unix_times(data) if get_settings().standalone else data


def _names(keys: Iterable[str]) -> dict[str, Any]:
    return {} if get_settings().tenant_names is None else {"tenant_names": tenant_names(keys)}


@route(
    "GET", "/{queue}/jobs/{id}", permission=VIEW_QUEUES, response=schemas.JobStatus, errors=_NO_JOB
)
def job(call: ApiCall) -> Any:
    """Get a job's status, progress and result."""
    found = call.queue.find(call.data["id"])
    if found is None:
        raise ApiError(404, f"Job {call.data['id']} was not found in queue {call.queue.name}.")
    data = _fields(
        schemas.JobStatus, found, task=found.task_name, progress=_progress(call, found), result=None
    )
    if not call.may_see_payloads:
        hidden = {"reason": found.reason and HIDDEN, "result": HIDDEN if found.has_result else None}
        return data | hidden
    if found.result_json is not None:
        data["result"] = redact_result(found.task_name, load_result(found.result_json)["value"])
    return data


def _progress(call: ApiCall, job: JobStatus) -> dict[str, Any] | None:
    try:
        progress = job.progress
    except StoreUnavailable as error:  # Redis has answered, so the rest is still useful.
        logger.warning("Could not read the progress of job %s: %s", job.id, error)
        return None
    if progress is None:
        return None
    return asdict(progress) | (
        {"text": HIDDEN} if progress.text and not call.may_see_payloads else {}
    )


@route(
    "GET",
    "/{queue}/partitions",
    permission=VIEW_QUEUES,
    query=PartitionsQuery,
    response=schemas.Partitions,
)
def partitions(call: ApiCall) -> Any:
    """List the tenants that have jobs or settings, most ready jobs first."""
    key, limit = call.data.get("partition_key"), call.data["limit"]
    if (name := call.data.get("name")) is None:
        found = call.queue.partitions(key, limit=limit)
    else:
        found = _with_name(call.queue.partitions(key, limit=MAX_TENANTS), name)[:limit]
    rows = [asdict(tenant) | {"state": tenant_state(tenant)} for tenant in found]
    return {"partitions": rows} | _names(tenant.partition_key for tenant in found)


def _with_name(tenants: list[PartitionStats], text: str) -> list[PartitionStats]:
    names = tenant_names(tenant.partition_key for tenant in tenants)
    keys = {key for key, name in names.items() if text.casefold() in f"{name} ({key})".casefold()}
    return [tenant for tenant in tenants if tenant.partition_key in keys]


@route("GET", "/{queue}/minutes", permission=VIEW_QUEUES, response=schemas.Minutes)
def minutes(call: ApiCall) -> Any:
    """Get a queue's statistics for each minute of the last hour."""
    rows = call.queue.figures.minutes()
    data = [_fields(schemas.Minute, row) for row in rows]
    return {"minutes": data} | _names(key for row in rows for key in row.waiting)


@route("GET", "/health", public=True, response=schemas.Health, errors=_CRITICAL)
def health(call: ApiCall) -> Any:
    """Check the health of all queues.

    Everyone gets the status. The findings require the secret or the view_queuestate permission.
    """
    return health_response(detailed=may_read(call.request, VIEW_QUEUES))


@route(
    "GET", "/metrics", permission=VIEW_QUEUES, errors={404: "prometheus-client is not installed."}
)
def metrics(call: ApiCall) -> Any:
    """Get Prometheus metrics for all queues."""
    try:
        view = import_string(METRICS)
    except ImportError as error:
        raise ApiError(
            404,
            'Metrics require prometheus-client on the server. Install it with "pip install '
            'prometheus-client" (the vtrr-django[metrics] extra).',
        ) from error
    return view(call.request)
