"""Everything the API can do, once: the URLs and the OpenAPI document are made of it."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Final

from django.utils.module_loading import import_string

from vtrr_django.api import claiming, controls, publishing, queries
from vtrr_django.api.auth import may_read
from vtrr_django.api.endpoint import VIEW, Call, Endpoint, Refused, endpoint
from vtrr_django.api.queries import MOST_PARTITIONS, PARTITIONS
from vtrr_django.api.schema import (
    JOB_ID,
    PARTITION_KEY,
    QUEUE_NAME,
    RUNTIME,
    TOKEN,
    Schema,
    about,
    ref,
    whole,
)
from vtrr_django.health.views import answer

METRICS: Final = "vtrr_django.contrib.prometheus.metrics"


@endpoint(read=True, auth=False)
def health(call: Call) -> Any:
    """Return how all queues are; everybody may know whether they are well, as any monitor has to.

    Queues and findings are for those who may read the rest.
    """
    return answer(tells=may_read(call.request, VIEW))


@endpoint(read=True)
def metrics(call: Call) -> Any:
    """Return the metrics of all queues, if prometheus-client is there to tell them."""
    try:
        show = import_string(METRICS)
    except ImportError as error:
        raise Refused(
            404,
            'Metrics require prometheus-client on the server. Install it with "pip install '
            'prometheus-client" (the vtrr-django[metrics] extra).',
        ) from error
    return show(call.request)


@dataclass(frozen=True, kw_only=True, slots=True)
class Operation:
    """One method of one path.

    Attributes:
        method: in capitals.
        path: with ``{queue}`` and ``{id}``.
        name: of the operation, and of its URL.
        endpoint: what does it.
        summary: a sentence.
        description: further details for the OpenAPI document.
        takes: schema of the body; None: it has none.
        gives: name of the schema of the answer; "": it is no JSON.
        status: of the answer.
        query: schemas of the query's values, by name.
        required: which of them are.
        refusals: what else the answer may be: descriptions by status.
    """

    method: str
    path: str
    name: str
    endpoint: Endpoint
    summary: str
    description: str = ""
    takes: Schema | None = None
    gives: str = ""
    status: int = 200
    query: dict[str, Schema] = field(default_factory=dict)
    required: tuple[str, ...] = ()
    refusals: dict[int, str] = field(default_factory=dict)

    @property
    def has_queue(self) -> bool:
        """Whether the path names a queue."""
        return "{queue}" in self.path


_NOT_YOURS: Final = {409: "You no longer hold the lease. Stop working on the job."}

PATH_SCHEMAS: Final[dict[str, Schema]] = {"queue": QUEUE_NAME, "id": JOB_ID}

OPERATIONS: Final = (
    Operation(
        method="POST",
        path="/{queue}/jobs",
        name="publish",
        endpoint=publishing.publish,
        summary="Enqueue jobs.",
        description=(
            "Send one job or a list. Either all jobs are stored or none are. To make the request "
            "safe to repeat, give each job an id or a msg_id."
        ),
        takes={"oneOf": [ref("Job"), ref("Jobs")]},
        gives="Ids",
        status=201,
        refusals={409: "A different job already has this id."},
    ),
    Operation(
        method="POST",
        path="/{queue}/claim",
        name="claim",
        endpoint=claiming.claim,
        summary="Lease jobs in fair order.",
        description="Renew or end each lease before it expires, or the job will run again.",
        takes=ref("Claim"),
        gives="Claimed",
    ),
    Operation(
        method="DELETE",
        path="/{queue}/jobs/{id}",
        name="ack",
        endpoint=claiming.ack,
        summary="Mark a running job as completed.",
        description=(
            "For a job whose id is . or .., use the finish route, because most clients remove "
            "those from a path."
        ),
        gives="Done",
        query={"token": TOKEN, "runtime": RUNTIME},
        required=("token",),
        refusals=_NOT_YOURS,
    ),
    Operation(
        method="PATCH",
        path="/{queue}/jobs/{id}",
        name="change",
        endpoint=claiming.change,
        summary="Snooze, retry or release a job, or renew its lease.",
        takes=ref("Change"),
        gives="Done",
        refusals=_NOT_YOURS,
    ),
    Operation(
        method="POST",
        path="/{queue}/fail",
        name="fail",
        endpoint=claiming.fail,
        summary="Mark a running job as failed.",
        description="The job is not retried, but it can be requeued.",
        takes=ref("Fail"),
        gives="Done",
        refusals=_NOT_YOURS,
    ),
    Operation(
        method="POST",
        path="/{queue}/finish",
        name="finish",
        endpoint=claiming.finish,
        summary="Report outcomes and lease more jobs in one transaction.",
        takes=ref("Finish"),
        gives="Finished",
    ),
    Operation(
        method="POST",
        path="/{queue}/renew",
        name="renew",
        endpoint=claiming.renew,
        summary="Renew several leases.",
        takes=ref("Renew"),
        gives="DoneEach",
    ),
    Operation(
        method="GET",
        path="/{queue}/stats",
        name="stats",
        endpoint=queries.stats,
        summary="Get a queue's job counts and its recently completed and failed jobs.",
        gives="Stats",
    ),
    Operation(
        method="GET",
        path="/{queue}/partitions",
        name="partitions",
        endpoint=queries.partitions,
        summary="List the tenants that have jobs or settings, most ready jobs first.",
        gives="Partitions",
        query={
            "partition_key": about(PARTITION_KEY, "Return only this tenant. Default: all tenants."),
            "limit": whole(
                1, MOST_PARTITIONS, default=PARTITIONS, description="The maximum number of tenants."
            ),
        },
    ),
    Operation(
        method="GET",
        path="/{queue}/minutes",
        name="minutes",
        endpoint=queries.minutes,
        summary="Get a queue's statistics for each minute of the last hour.",
        gives="Minutes",
    ),
    Operation(
        method="POST",
        path="/{queue}/pause",
        name="pause",
        endpoint=controls.pause,
        summary="Pause a queue or one tenant.",
        description="Running jobs will finish. No new jobs will start.",
        takes=ref("Partition"),
        gives="Done",
    ),
    Operation(
        method="POST",
        path="/{queue}/resume",
        name="resume",
        endpoint=controls.resume,
        summary="Resume a queue or one tenant.",
        description="Resuming a queue does not resume tenants that were paused individually.",
        takes=ref("Partition"),
        gives="Done",
    ),
    Operation(
        method="POST",
        path="/{queue}/requeue",
        name="requeue",
        endpoint=controls.requeue,
        summary="Requeue failed jobs.",
        description=(
            "Send either ids or limit. Each job keeps its id, and its retry count is reset."
        ),
        takes=ref("Requeue"),
        gives="Ids",
    ),
    Operation(
        method="GET",
        path="/queues",
        name="queues",
        endpoint=queries.queues,
        summary="List all queues with their job counts.",
        gives="Queues",
        query={
            "include": about(
                {"type": "string", "enum": ["counts"]},
                "Without this, the standalone server returns only a list of names.",
            )
        },
    ),
    Operation(
        method="GET",
        path="/metrics",
        name="metrics",
        endpoint=metrics,
        summary="Get Prometheus metrics for all queues.",
        refusals={404: "prometheus-client is not installed."},
    ),
    Operation(
        method="GET",
        path="/health",
        name="health",
        endpoint=health,
        summary="Check the health of all queues.",
        description=(
            f"Everyone gets the status. The findings require the secret or the {VIEW} permission."
        ),
        gives="Health",
        refusals={503: "At least one finding is critical."},
    ),
)
