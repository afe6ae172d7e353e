"""The API's routes. The URL patterns and the OpenAPI document are generated from this table."""

from __future__ import annotations

from typing import Any, Final

from django.utils.module_loading import import_string

from vtrr_django.api import (
    batches,
    demand,
    leases,
    queries,
    queue_actions,
    request_schemas,
    task_names,
)
from vtrr_django.api.auth import may_read
from vtrr_django.api.endpoint import ApiCall, Endpoint
from vtrr_django.api.responses import ApiError
from vtrr_django.domain.http.protocol import QUOTA_STATUS
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.health.views import health_response

METRICS: Final = "vtrr_django.contrib.prometheus.public_metrics"
VIEW: Final = "vtrr_django.view_queuestate"


def health(call: ApiCall) -> Any:
    """Return the health status. Only authorized callers also get the findings."""
    return health_response(detailed=may_read(call.request, VIEW))


def metrics(call: ApiCall) -> Any:
    """Return the Prometheus metrics, or a 404 if prometheus-client is not installed."""
    try:
        view = import_string(METRICS)
    except ImportError as error:
        raise ApiError(
            404,
            'Metrics require prometheus-client on the server. Install it with "pip install '
            'prometheus-client" (the vtrr-django[metrics] extra).',
        ) from error
    return view(call.request)


_LEASE_LOST: Final = {409: "You no longer hold the lease. Stop working on the job."}
_NO_BATCH: Final = {404: "The queue or the batch does not exist."}

ENDPOINTS: Final = (
    Endpoint(
        method="POST",
        path="/{queue}/jobs",
        name="publish",
        handler=queue_actions.publish,
        permission="vtrr_django.enqueue_jobs",
        summary="Enqueue jobs.",
        description=(
            "Send one job or a list. Either all jobs are stored or none are. To make the request "
            "safe to repeat, give each job an id or a msg_id."
        ),
        body=request_schemas.PUBLISH,
        headers=queue_actions.PUBLISH_HEADERS,
        response="Ids",
        status=201,
        errors={
            409: "A different job already has this id.",
            QUOTA_STATUS: "A tenant would exceed its PARTITION_BACKLOG. No jobs were stored.",
        },
    ),
    Endpoint(
        method="POST",
        path="/{queue}/claim",
        name="claim",
        handler=leases.claim,
        summary="Lease jobs in fair order.",
        description="Renew or end each lease before it expires, or the job will run again.",
        headers=demand.HEADERS,
        body=request_schemas.CLAIM,
        response="Claimed",
    ),
    Endpoint(
        method="DELETE",
        path="/{queue}/jobs/{id}",
        name="ack",
        handler=leases.ack,
        summary="Mark a running job as completed.",
        description=(
            "For a job whose id is . or .., use the finish route, because most clients remove "
            "those from a path."
        ),
        response="Done",
        query=request_schemas.ACK,
        errors=_LEASE_LOST,
    ),
    Endpoint(
        method="PATCH",
        path="/{queue}/jobs/{id}",
        name="change",
        handler=leases.change,
        summary="Snooze, retry or release a job, or renew its lease.",
        body=request_schemas.CHANGE,
        response="Done",
        errors=_LEASE_LOST,
    ),
    Endpoint(
        method="GET",
        path="/{queue}/jobs/{id}",
        name="job",
        handler=queries.job,
        permission=VIEW,
        summary="Get a job's status, progress and result.",
        response="JobStatus",
        errors={404: "The queue or the job does not exist."},
    ),
    Endpoint(
        method="POST",
        path="/{queue}/fail",
        name="fail",
        handler=leases.fail,
        summary="Mark a running job as failed.",
        description="The job is not retried, but it can be requeued.",
        body=request_schemas.FAIL,
        response="Done",
        errors=_LEASE_LOST,
    ),
    Endpoint(
        method="POST",
        path="/{queue}/finish",
        name="finish",
        handler=leases.finish,
        summary="Report outcomes and lease more jobs in one transaction.",
        headers=demand.HEADERS,
        body=request_schemas.FINISH,
        response="Finished",
    ),
    Endpoint(
        method="POST",
        path="/{queue}/renew",
        name="renew",
        handler=leases.renew,
        summary="Renew several leases.",
        body=request_schemas.RENEW,
        response="DoneEach",
    ),
    Endpoint(
        method="POST",
        path="/{queue}/progress",
        name="progress",
        handler=batches.progress,
        summary="Report the progress of running jobs, and check whether they should stop.",
        description=f"Fail a job that stops with the error_class {STOPPED}.",
        body=request_schemas.REPORTS,
        response="Stopping",
    ),
    Endpoint(
        method="POST",
        path="/{queue}/stop",
        name="stop",
        handler=batches.stop,
        permission="vtrr_django.purge_queues",
        summary="Cancel a waiting job, or ask a running one to stop.",
        body=request_schemas.STOP,
        response="Stopped",
    ),
    Endpoint(
        method="GET",
        path="/{queue}/batches",
        name="batches",
        handler=batches.batches,
        permission=VIEW,
        summary="List batches with their counts, newest first.",
        response="Batches",
        query=request_schemas.BATCHES,
    ),
    Endpoint(
        method="GET",
        path="/{queue}/batches/{id}",
        name="batch",
        handler=batches.batch,
        permission=VIEW,
        summary="Get a batch's counts.",
        response="Batch",
        errors=_NO_BATCH,
    ),
    Endpoint(
        method="POST",
        path="/{queue}/cancel_batch",
        name="cancel_batch",
        handler=batches.cancel_batch,
        permission="vtrr_django.purge_queues",
        summary="Cancel a batch's waiting jobs, and ask its running jobs to stop.",
        description="Its callback still runs.",
        body=request_schemas.CANCEL_BATCH,
        response="Batch",
        errors=_NO_BATCH,
    ),
    Endpoint(
        method="GET",
        path="/{queue}/stats",
        name="stats",
        handler=queries.stats,
        permission=VIEW,
        summary="Get a queue's job counts and its recently completed and failed jobs.",
        response="Stats",
    ),
    Endpoint(
        method="GET",
        path="/{queue}/partitions",
        name="partitions",
        handler=queries.partitions,
        permission=VIEW,
        summary="List the tenants that have jobs or settings, most ready jobs first.",
        response="Partitions",
        query=request_schemas.PARTITIONS,
    ),
    Endpoint(
        method="GET",
        path="/{queue}/minutes",
        name="minutes",
        handler=queries.minutes,
        permission=VIEW,
        summary="Get a queue's statistics for each minute of the last hour.",
        response="Minutes",
    ),
    Endpoint(
        method="GET",
        path="/{queue}/tasks",
        name="tasks",
        handler=task_names.tasks,
        permission=VIEW,
        summary="List the tasks that are registered on this server or have run in a queue.",
        description="A remote worker may have others, so you can also enqueue those.",
        response="Tasks",
        query=request_schemas.TASKS,
    ),
    Endpoint(
        method="POST",
        path="/{queue}/pause",
        name="pause",
        handler=queue_actions.pause,
        permission="vtrr_django.steer_queues",
        summary="Pause a queue or one tenant.",
        description="Running jobs will finish. No new jobs will start.",
        body=request_schemas.PARTITION,
        response="Done",
    ),
    Endpoint(
        method="POST",
        path="/{queue}/resume",
        name="resume",
        handler=queue_actions.resume,
        permission="vtrr_django.steer_queues",
        summary="Resume a queue or one tenant.",
        description="Resuming a queue does not resume tenants that were paused individually.",
        body=request_schemas.PARTITION,
        response="Done",
    ),
    Endpoint(
        method="POST",
        path="/{queue}/throttle",
        name="throttle",
        handler=queue_actions.throttle,
        permission="vtrr_django.steer_queues",
        summary="Start no jobs of a queue or one tenant for a while.",
        description=(
            "Throttling a queue also throttles the queues that share its RATE. This never shortens "
            "an earlier throttle. To end one, use the resume route."
        ),
        body=request_schemas.THROTTLE,
        response="Done",
    ),
    Endpoint(
        method="POST",
        path="/{queue}/requeue",
        name="requeue",
        handler=queue_actions.requeue,
        permission="vtrr_django.requeue_jobs",
        summary="Requeue failed jobs.",
        description=(
            "Send either ids or limit. Each job keeps its id, and its retry count is reset. With "
            "limit, stopped jobs and the members of cancelled batches are skipped."
        ),
        body=request_schemas.REQUEUE,
        response="Requeued",
    ),
    Endpoint(
        method="GET",
        path="/queues",
        name="queues",
        handler=queries.queues,
        permission=VIEW,
        summary="List all queues with their job counts.",
        response="Queues",
        query=request_schemas.QUEUES,
    ),
    Endpoint(
        method="GET",
        path="/metrics",
        name="metrics",
        handler=metrics,
        permission=VIEW,
        summary="Get Prometheus metrics for all queues.",
        errors={404: "prometheus-client is not installed."},
    ),
    Endpoint(
        method="GET",
        path="/health",
        name="health",
        handler=health,
        public=True,
        summary="Check the health of all queues.",
        description=(
            f"Everyone gets the status. The findings require the secret or the {VIEW} permission."
        ),
        response="Health",
        errors={503: "At least one finding is critical."},
    ),
)
