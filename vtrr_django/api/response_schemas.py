"""The fields of every response, for the OpenAPI document. Responses are not validated."""

from datetime import datetime
from typing import Annotated, Any, Final, Literal, NotRequired

from pydantic import NonNegativeInt as Count
from pydantic import PositiveInt, WithJsonSchema
from typing_extensions import TypedDict

from vtrr_django.api.fields import JOB_ID, PARTITION_KEY, QUEUE_NAME, Token, doc
from vtrr_django.domain.job.status import Status
from vtrr_django.health import report
from vtrr_django.health.status import QUEUE_STATES, TENANT_STATES
from vtrr_django.queues.stats.reader import MAX_HISTORY_COUNT

RETRY_AFTER: Final = (
    "Seconds to wait before polling again. Present only if no job was available and the request "
    "could not wait because the server's long poll limit was reached."
)
_UP_TO: Final = f"up to {MAX_HISTORY_COUNT + 1:,}"

JobId = Annotated[str, WithJsonSchema(JOB_ID)]
QueueName = Annotated[str, WithJsonSchema(QUEUE_NAME)]
TenantKey = Annotated[str, WithJsonSchema(PARTITION_KEY)]
QueueState = Annotated[str, WithJsonSchema({"type": "string", "enum": list(QUEUE_STATES)})]
TenantState = Annotated[str, WithJsonSchema({"type": "string", "enum": list(TENANT_STATES)})]
TaskName = Annotated[str, doc("The task's dotted name, or the message's class name.")]
Engine = Annotated[str, doc("The queue's ENGINE setting.")]
OldestReadyAt = Annotated[datetime | None, doc("When the oldest ready job became ready, if any.")]
WorstStatus = Annotated[report.Status, doc("The worst status of any finding.")]


class Error(TypedDict):
    error: Annotated[str, doc("A description of the problem. The wording may change.")]
    path: NotRequired[Annotated[str, doc("The invalid field, such as jobs[3].weight.")]]
    done: Annotated[
        NotRequired[Literal[False] | PositiveInt],
        doc(
            "False if you no longer hold the lease. A number if the request partly succeeded: the "
            "number of jobs requeued, or 1 if the pause or resume took effect."
        ),
    ]
    queue: NotRequired[QueueName]
    partition_key: NotRequired[Annotated[TenantKey, doc("The tenant whose backlog is full.")]]
    limit: NotRequired[Annotated[Count, doc("That tenant's PARTITION_BACKLOG.")]]
    count: NotRequired[Annotated[Count, doc("That tenant's ready and scheduled jobs.")]]
    requested: NotRequired[Annotated[Count, doc("That tenant's new jobs in this request.")]]


class Ids(TypedDict):
    ids: Annotated[list[JobId], doc("The ids of the enqueued jobs in request order.")]


class Requeued(TypedDict):
    ids: Annotated[list[JobId], doc("The ids of the requeued jobs.")]
    skipped: Annotated[Count, doc("Stopped or cancelled jobs that were left out.")]
    without_callback: Annotated[list[str], doc("These jobs' batches that can no longer call back.")]


class Done(TypedDict):
    done: Annotated[Literal[True], doc("The request succeeded.")]


class DoneEach(TypedDict):
    done: Annotated[list[bool], doc("For each item in order, whether you still held its lease.")]


class _Job(TypedDict):
    id: JobId
    partition_key: TenantKey
    delivery_count: Annotated[Count, doc("How many times the job has been retried.")]


class _QueuedJob(_Job):
    queue: QueueName
    task: TaskName
    timeouts: Annotated[Count, doc("How many of the job's leases have expired.")]


class LeasedJob(_QueuedJob):
    args: Annotated[list[Any], doc("Positional arguments.")]
    kwargs: Annotated[dict[str, Any], doc("Keyword arguments, or the message's fields.")]
    weight: Annotated[Count, doc("The job's cost, charged against its tenant's share.")]
    priority: Annotated[int, doc("Higher priorities run first within a tenant.")]
    token: Token
    parent_id: Annotated[JobId | None, doc("The id of the job that created this one.")]
    msg_id: Annotated[str | None, doc("The job's idempotency key.")]
    enqueued_at: Annotated[datetime, doc("When the job was enqueued.")]
    lease_expires_at: Annotated[datetime, doc("When the lease expires unless it is renewed.")]
    ready_at: Annotated[datetime | None, doc("When the job became ready, if known.")]
    options: Annotated[
        dict[str, Any] | None,
        doc("The job's expires, context and argument types, which workers apply, and its lock."),
    ]


class RateLimit(TypedDict):
    seconds: Annotated[float, doc("Claim again after this time, even if retry_after is longer.")]
    whole_queue: Annotated[bool, doc("Whether the limit also applies to other tenants' new jobs.")]


class Claimed(TypedDict):
    jobs: Annotated[list[LeasedJob], doc("The leased jobs, if any.")]
    retry_after: NotRequired[Annotated[Count, doc(RETRY_AFTER)]]
    rate_limit: NotRequired[Annotated[RateLimit, doc("The rate or throttle that holds jobs back.")]]


class Finished(DoneEach, Claimed):
    pass


class Progress(TypedDict):
    done: Annotated[float, doc("The amount of work that is done.")]
    total: Annotated[float | None, doc("The whole amount, if known.")]
    text: Annotated[str, doc("Untrusted text. Staff need see_payloads to see it.")]
    updated_at: Annotated[datetime, doc("When it was saved.")]


class JobStatus(_QueuedJob):
    status: Annotated[Status, doc("Ready and scheduled jobs are waiting.")]
    worker_id: Annotated[str | None, doc("The worker of the current or last run, unless waiting.")]
    enqueued_at: Annotated[datetime | None, doc("When the job was enqueued, if known.")]
    started_at: Annotated[datetime | None, doc("When that run started.")]
    finished_at: Annotated[datetime | None, doc("When the job completed or failed.")]
    has_result: Annotated[bool, doc("Whether a return value is stored and has not expired.")]
    result: Annotated[Any, doc("The redacted return value, or null. Staff need see_payloads.")]
    error_class: Annotated[str, doc("The class of the exception that failed the job, or empty.")]
    reason: Annotated[str, doc("Why the job failed, or empty. Staff need see_payloads to see it.")]
    progress: Annotated[Progress | None, doc("What the job last reported, if anything.")]
    stop_requested: Annotated[bool, doc("Whether the job was asked to stop while it was running.")]
    stopped: Annotated[bool, doc("Whether it has then failed with JobStopped.")]
    batch_id: Annotated[str | None, doc("The job's batch, if any.")]


class Stopping(TypedDict):
    stop: Annotated[list[bool], doc("Whether each job should stop, in order.")]


class Stopped(TypedDict):
    result: Annotated[
        Literal["cancelled", "requested"] | None,
        doc("Whether the job was waiting, is running, or is neither."),
    ]


class Batch(TypedDict):
    id: Annotated[str, doc("The batch's id, which is also the id of its first callback's job.")]
    queue: QueueName
    partition_key: TenantKey
    name: Annotated[str | None, doc("Its name, if it has one.")]
    callback: Annotated[str | None, doc("The task of its callback, if any.")]
    total: Annotated[Count, doc("The number of members.")]
    completed: Annotated[Count, doc("Members that completed.")]
    failed: Annotated[Count, doc("Members that failed or were stopped.")]
    cancelled: Annotated[Count, doc("Members that were removed while they were waiting.")]
    pending: Annotated[Count, doc("Members that are waiting or running.")]
    created_at: Annotated[datetime, doc("When the batch was stored.")]
    cancel_requested_at: Annotated[datetime | None, doc("When it was cancelled, if it was.")]
    finished_at: Annotated[datetime | None, doc("When it finished, unless it has reopened since.")]
    run: Annotated[Count, doc("1 at first. It increases when a requeued member reopens the batch.")]


class Batches(TypedDict):
    batches: Annotated[list[Batch], doc("Batches, newest first.")]


class Queue(TypedDict):
    queue: QueueName
    engine: Engine
    celery_queue: Annotated[str | None, doc("The queue's CELERY_QUEUE setting.")]
    paused: Annotated[bool | None, doc("Whether the queue is paused.")]
    ready: Annotated[Count | None, doc("Ready jobs.")]
    claimed: Annotated[Count | None, doc("Running jobs.")]
    scheduled: Annotated[Count | None, doc("Jobs that are scheduled to run later.")]
    partitions_waiting: Annotated[Count | None, doc("Tenants with ready jobs.")]
    oldest_wait_seconds: Annotated[float | None, doc("Age of the oldest ready job, or 0.")]
    failed: Annotated[Count | None, doc(f"Failed jobs, except stopped ones, {_UP_TO}.")]
    completed: Annotated[Count | None, doc(f"Completed jobs in the history, {_UP_TO}.")]
    workers: Annotated[Count | None, doc("Workers seen in the last minute.")]
    state: Annotated[QueueState, doc("The queue's state.")]
    note: Annotated[str, doc("An explanation of the state. It can be empty.")]
    trouble: Annotated[str | None, doc("The error that made other fields null, if there was one.")]


class Queues(TypedDict):
    queues: Annotated[list[Queue], doc("All configured queues.")]


class _WithNames(TypedDict, total=False):
    tenant_names: Annotated[dict[str, str], doc("Display names by key, if TENANT_NAMES is set.")]


class _FinishedJob(_Job):
    task_name: TaskName
    worker_id: Annotated[str, doc("The worker that last ran the job.")]


class Failure(_FinishedJob):
    failed_at: Annotated[datetime, doc("When the job failed.")]
    reason: Annotated[str, doc("Why the job failed. Staff need see_payloads to see it.")]


class Run(_FinishedJob):
    completed_at: Annotated[datetime, doc("When the job completed.")]
    runtime: Annotated[float | None, doc("The run time in seconds, if known.")]


class Stats(_WithNames):
    queue: QueueName
    engine: Engine
    paused: Annotated[bool, doc("Whether the queue is paused.")]
    ready: Annotated[Count, doc("Ready jobs.")]
    claimed: Annotated[Count, doc("Running jobs.")]
    scheduled: Annotated[Count, doc("Jobs that are scheduled to run later.")]
    failed: Annotated[Count, doc("Failed jobs in the history, except stopped ones.")]
    completed: Annotated[Count, doc("Completed jobs in the history.")]
    partitions_waiting: Annotated[Count, doc("Tenants with ready jobs.")]
    oldest_ready_at: OldestReadyAt
    oldest_wait_seconds: Annotated[float, doc("Age of the oldest ready job, or 0.")]
    recent_failures: Annotated[list[Failure], doc("The 20 most recently failed jobs.")]
    recent_runs: Annotated[list[Run], doc("The 20 most recently completed jobs.")]


class PartitionStats(TypedDict):
    partition_key: TenantKey
    ready: Annotated[Count, doc("Ready jobs.")]
    scheduled: Annotated[Count, doc("Jobs that are scheduled to run later.")]
    leased: Annotated[Count, doc("Running jobs.")]
    share: Annotated[float, doc("The tenant's share, relative to other tenants.")]
    limit: Annotated[Count | None, doc("The tenant's concurrency limit, or null if it has none.")]
    paused: Annotated[bool, doc("Whether the tenant is paused.")]
    oldest_ready_at: OldestReadyAt
    virtual_time: Annotated[float, doc("Its position in the fair order. The lowest is next.")]
    lag: Annotated[float, doc("How far the tenant's virtual time is ahead of the queue's.")]
    state: Annotated[TenantState, doc("The tenant's state.")]
    candidate: Annotated[bool, doc("Whether the scheduler considers it for the next lease.")]
    rate: Annotated[str | None, doc("The tenant's rate, such as 60/m, or null if it has none.")]
    available_at: Annotated[
        datetime | None,
        doc("When its rate and throttle allow the next job. It can be in the past."),
    ]
    rate_limited: Annotated[bool, doc("Whether its rate or a throttle is holding its jobs back.")]
    throttled_until: Annotated[datetime | None, doc("When its throttle ends, if it has one.")]


class Partitions(_WithNames):
    partitions: Annotated[list[PartitionStats], doc("Tenants, most ready jobs first.")]


class Tasks(TypedDict):
    tasks: Annotated[list[str], doc("The names of the tasks.")]


class Minute(TypedDict):
    at: Annotated[datetime, doc("The start of the minute.")]
    leases: Annotated[Count, doc("Leases granted in this minute.")]
    completed: Annotated[Count, doc("Jobs that completed in this minute.")]
    failed: Annotated[Count, doc("Jobs that failed in this minute.")]
    ready: Annotated[Count | None, doc("Ready jobs, or null if no sample was recorded.")]
    leased: Annotated[Count | None, doc("Running jobs, or null if no sample was recorded.")]
    scheduled: Annotated[Count | None, doc("Scheduled jobs, or null if no sample was recorded.")]
    oldest_wait: Annotated[float | None, doc("Age of the oldest ready job, if recorded.")]
    waiting: Annotated[dict[str, Count], doc("Ready jobs of the 10 busiest tenants, by key.")]


class Minutes(_WithNames):
    minutes: Annotated[list[Minute], doc("Each minute of the last hour, oldest first.")]


class Finding(TypedDict):
    id: Annotated[str, doc("The check, such as store, database, workers, backlog or age.")]
    status: Annotated[report.Status, doc("The result of the check.")]
    sentence: Annotated[str, doc("A description of the result. The wording may change.")]
    facts: Annotated[dict[str, str | float | bool | None], doc("The values behind the finding.")]


class QueueHealth(TypedDict):
    queue: QueueName
    status: WorstStatus
    findings: Annotated[list[Finding], doc("One finding per check.")]


class Health(TypedDict):
    status: WorstStatus
    findings: NotRequired[Annotated[list[Finding], doc("Findings that affect all queues.")]]
    queues: NotRequired[Annotated[list[QueueHealth], doc("The health of each queue.")]]
