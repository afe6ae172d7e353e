"""The schemas of responses, for the OpenAPI document."""

from __future__ import annotations

from typing import Final, get_args

from vtrr_django.api.request_schemas import TOKEN
from vtrr_django.api.schema import (
    JOB_ID,
    MSG_ID,
    PARTITION_KEY,
    QUEUE_NAME,
    TASK,
    Schema,
    doc,
    nullable,
    ref,
)
from vtrr_django.domain.job.status import Status
from vtrr_django.health import STATUSES
from vtrr_django.health.status import QUEUE_STATES, TENANT_STATES
from vtrr_django.stats.reader import MAX_HISTORY_COUNT

RETRY_AFTER: Final = (
    "Seconds to wait before polling again. Present only if no job was available and the request "
    "could not wait because the server's long poll limit was reached."
)

_NUMBER: Final[Schema] = {"type": "number"}
_COUNT: Final[Schema] = {"type": "integer", "minimum": 0}
_BOOLEAN: Final[Schema] = {"type": "boolean"}
_TIME: Final[Schema] = {"type": "string", "format": "date-time"}
_STATUS: Final[Schema] = doc({"enum": list(STATUSES)}, "The worst status of any finding.")

_FINDINGS: Final[Schema] = {"type": "array", "items": ref("Finding")}
_TEXT: Final[Schema] = {"type": "string"}
_ENGINE: Final = doc(_TEXT, "The queue's ENGINE setting.")
_PAUSED: Final = doc(_BOOLEAN, "Whether the queue is paused.")
_READY: Final = doc(_COUNT, "The number of ready jobs.")
_SCHEDULED: Final = doc(_COUNT, "The number of jobs scheduled to run later.")
_RUNNING: Final = doc(_COUNT, "The number of running jobs.")
_TENANTS: Final = doc(_COUNT, "The number of tenants with ready jobs.")
_RETRIES: Final = doc(_COUNT, "How many times the job has been retried.")
_OLDEST_WAIT: Final = doc(_NUMBER, "Age of the oldest ready job in seconds, or 0.")
_OLDEST_AT: Final = doc(nullable(_TIME), "When the oldest ready job became ready, if any.")
_DONE_EACH: Final = doc(
    {"type": "array", "items": _BOOLEAN},
    "One result per item, in request order. False means that you no longer hold that lease.",
)


def _object(**properties: Schema) -> Schema:
    return {"type": "object", "required": list(properties), "properties": properties}


def _with_names(**properties: Schema) -> Schema:
    names = doc(
        {"type": "object", "additionalProperties": {"type": "string"}},
        "The display names of the tenants in this response, by key, if TENANT_NAMES is set.",
    )
    return _object(**properties) | {"properties": properties | {"tenant_names": names}}


def _list_of(name: str, description: str) -> Schema:
    return doc({"type": "array", "items": ref(name)}, description)


def _finished_job(**extra: Schema) -> Schema:
    return _object(
        id=JOB_ID,
        task_name=doc(_TEXT, TASK["description"]),
        partition_key=PARTITION_KEY,
        worker_id=doc(_TEXT, "The worker that last ran the job."),
        delivery_count=_RETRIES,
        **extra,
    )


def _claim_result(**extra: Schema) -> Schema:
    schema = _object(**extra, jobs=_list_of("LeasedJob", "The leased jobs, if any."))
    schema["properties"]["retry_after"] = _COUNT | {"description": RETRY_AFTER}
    schema["properties"]["rate_limit"] = doc(
        _object(
            seconds=doc(_NUMBER, "Claim again after this time, even if retry_after is longer."),
            whole_queue=doc(_BOOLEAN, "Whether the limit also applies to other tenants' new jobs."),
        ),
        "Present only if a rate limit or throttle is holding jobs back.",
    )
    return schema


_COUNT_LIMIT = f"{MAX_HISTORY_COUNT + 1:,}"

RESPONSE_SCHEMAS: Final[dict[str, Schema]] = {
    "Error": {
        "type": "object",
        "required": ["error"],
        "properties": {
            "error": doc(_TEXT, "A description of the problem. The wording may change."),
            "path": {"type": "string", "description": "The invalid field, such as jobs[3].weight."},
            "done": {
                "anyOf": [{"const": False}, {"type": "integer", "minimum": 1}],
                "description": (
                    "False if you no longer hold the lease. A number if the request partly "
                    "succeeded: the number of jobs requeued, or 1 if the pause or resume took "
                    "effect."
                ),
            },
            "queue": QUEUE_NAME,
            "partition_key": doc(PARTITION_KEY, "The tenant that would exceed its backlog limit."),
            "limit": doc(_COUNT, "That tenant's PARTITION_BACKLOG."),
            "count": doc(_COUNT, "That tenant's ready and scheduled jobs."),
            "requested": doc(_COUNT, "That tenant's new jobs in this request."),
        },
    },
    "Ids": _object(
        ids=doc(
            {"type": "array", "items": JOB_ID},
            "The ids of the enqueued jobs in request order.",
        )
    ),
    "Requeued": _object(
        ids=doc({"type": "array", "items": JOB_ID}, "The ids of the requeued jobs."),
        skipped=doc(_COUNT, "Stopped or cancelled jobs that were left out."),
        without_callback=doc(
            {"type": "array", "items": _TEXT}, "These jobs' batches that can no longer call back."
        ),
    ),
    "Done": _object(done=doc({"const": True}, "The request succeeded.")),
    "DoneEach": _object(done=_DONE_EACH),
    "LeasedJob": _object(
        id=JOB_ID,
        queue=QUEUE_NAME,
        task=TASK,
        args=doc({"type": "array"}, "Positional arguments."),
        kwargs=doc({"type": "object"}, "Keyword arguments, or the message's fields."),
        partition_key=PARTITION_KEY,
        weight=doc(_COUNT, "The job's cost, charged against its tenant's share."),
        priority=doc({"type": "integer"}, "Higher priorities run first within a tenant."),
        token=TOKEN.schema,
        delivery_count=_RETRIES,
        timeouts=doc(_COUNT, "How many of the job's leases have expired."),
        parent_id=doc(nullable(JOB_ID), "The id of the job that created this one."),
        msg_id=doc(nullable(MSG_ID), "The job's idempotency key."),
        enqueued_at=doc(_TIME, "When the job was enqueued."),
        lease_expires_at=doc(_TIME, "When the lease expires unless it is renewed."),
        ready_at=doc(nullable(_TIME), "When the job became ready, if known."),
        options=doc(
            nullable({"type": "object"}),
            "The job's expires, context and argument types, which workers apply, and its lock.",
        ),
    ),
    "JobStatus": _object(
        id=JOB_ID,
        queue=QUEUE_NAME,
        task=doc(_TEXT, TASK["description"]),
        status=doc({"enum": list(get_args(Status))}, "Ready and scheduled jobs are waiting."),
        partition_key=PARTITION_KEY,
        delivery_count=_RETRIES,
        timeouts=doc(_COUNT, "How many of the job's leases have expired."),
        worker_id=doc(nullable(_TEXT), "The worker of the current or last run, unless waiting."),
        enqueued_at=doc(nullable(_TIME), "When the job was enqueued, if known."),
        started_at=doc(nullable(_TIME), "When that run started."),
        finished_at=doc(nullable(_TIME), "When the job completed or failed."),
        has_result=doc(_BOOLEAN, "Whether a return value is stored and has not expired."),
        result=doc({}, "The redacted return value, or null. Staff need see_payloads to see it."),
        error_class=doc(_TEXT, "The class of the exception that failed the job, or empty."),
        reason=doc(_TEXT, "Why the job failed, or empty. Staff need see_payloads to see it."),
        progress=doc(nullable(ref("Progress")), "What the job last reported, if anything."),
        stop_requested=doc(_BOOLEAN, "Whether the job was asked to stop while it was running."),
        stopped=doc(_BOOLEAN, "Whether it has then failed with JobStopped."),
        batch_id=doc(nullable(_TEXT), "The job's batch, if any."),
    ),
    "Progress": _object(
        done=doc(_NUMBER, "The amount of work that is done."),
        total=doc(nullable(_NUMBER), "The whole amount, if known."),
        text=doc(_TEXT, "Untrusted text. Staff need see_payloads to see it."),
        updated_at=doc(_TIME, "When it was saved."),
    ),
    "Stopping": _object(
        stop=doc({"type": "array", "items": _BOOLEAN}, "Whether each job should stop, in order.")
    ),
    "Stopped": _object(
        result=doc(
            {"enum": ["cancelled", "requested", None]},
            "Whether the job was waiting, is running, or is neither.",
        )
    ),
    "Batch": _object(
        id=doc(_TEXT, "The batch's id, which is also the id of its first callback's job."),
        queue=QUEUE_NAME,
        partition_key=PARTITION_KEY,
        name=doc(nullable(_TEXT), "Its name, if it has one."),
        callback=doc(nullable(_TEXT), "The task of its callback, if any."),
        total=doc(_COUNT, "The number of members."),
        completed=doc(_COUNT, "Members that completed."),
        failed=doc(_COUNT, "Members that failed or were stopped."),
        cancelled=doc(_COUNT, "Members that were removed while they were waiting."),
        pending=doc(_COUNT, "Members that are waiting or running."),
        created_at=doc(_TIME, "When the batch was stored."),
        cancel_requested_at=doc(nullable(_TIME), "When it was cancelled, if it was."),
        finished_at=doc(nullable(_TIME), "When it finished, unless it has reopened since."),
        run=doc(_COUNT, "1 at first. It increases whenever a requeued member reopens the batch."),
    ),
    "Batches": _object(batches=_list_of("Batch", "Batches, newest first.")),
    "Claimed": _claim_result(),
    "Finished": _claim_result(done=_DONE_EACH),
    "Queue": _object(
        queue=QUEUE_NAME,
        engine=_ENGINE,
        celery_queue=doc(nullable(_TEXT), "The queue's CELERY_QUEUE setting."),
        paused=nullable(_PAUSED),
        ready=nullable(_READY),
        claimed=nullable(_RUNNING),
        scheduled=nullable(_SCHEDULED),
        partitions_waiting=nullable(_TENANTS),
        oldest_wait_seconds=nullable(_OLDEST_WAIT),
        failed=doc(nullable(_COUNT), f"Failed jobs, except stopped ones, up to {_COUNT_LIMIT}."),
        completed=doc(nullable(_COUNT), f"Completed jobs in the history, up to {_COUNT_LIMIT}."),
        workers=nullable(_COUNT | {"description": "Workers seen in the last minute."}),
        state={"type": "string", "enum": [*QUEUE_STATES], "description": "The queue's state."},
        note={"type": "string", "description": "An explanation of the state. It can be empty."},
        trouble=doc(
            nullable(_TEXT),
            "The error if the queue or its history is unavailable. The affected fields are then "
            "null.",
        ),
    ),
    "Queues": _object(queues=_list_of("Queue", "All configured queues.")),
    "Stats": _with_names(
        queue=QUEUE_NAME,
        engine=_ENGINE,
        paused=_PAUSED,
        ready=_READY,
        claimed=_RUNNING,
        scheduled=_SCHEDULED,
        failed=doc(_COUNT, "The number of failed jobs in the history, except stopped ones."),
        completed=doc(_COUNT, "The number of completed jobs in the history."),
        partitions_waiting=_TENANTS,
        oldest_ready_at=_OLDEST_AT,
        oldest_wait_seconds=_OLDEST_WAIT,
        recent_failures=_list_of("Failure", "The 20 most recently failed jobs."),
        recent_runs=_list_of("Run", "The 20 most recently completed jobs."),
    ),
    "Failure": _finished_job(
        failed_at=doc(_TIME, "When the job failed."),
        reason=doc(_TEXT, "Why the job failed. Staff need the see_payloads permission to see it."),
    ),
    "Run": _finished_job(
        completed_at=doc(_TIME, "When the job completed."),
        runtime=doc(nullable(_NUMBER), "The run time in seconds, if known."),
    ),
    "PartitionStats": _object(
        partition_key=PARTITION_KEY,
        ready=_READY,
        scheduled=_SCHEDULED,
        leased=_RUNNING,
        share=doc(_NUMBER, "The tenant's share, relative to other tenants."),
        limit=doc(nullable(_COUNT), "The tenant's concurrency limit, or null if it has none."),
        paused=doc(_BOOLEAN, "Whether the tenant is paused."),
        oldest_ready_at=_OLDEST_AT,
        virtual_time=doc(_NUMBER, "The tenant's position in the fair order. The lowest is next."),
        lag=doc(_NUMBER, "How far the tenant's virtual time is ahead of the queue's."),
        state={"type": "string", "enum": [*TENANT_STATES], "description": "The tenant's state."},
        candidate=doc(_BOOLEAN, "Whether the scheduler considers the tenant for the next lease."),
        rate=doc(nullable(_TEXT), "The tenant's rate, such as 60/m, or null if it has none."),
        available_at=doc(
            nullable(_TIME), "When its rate and throttle allow the next job. It can be in the past."
        ),
        rate_limited=doc(_BOOLEAN, "Whether its rate or a throttle is holding its jobs back."),
        throttled_until=doc(nullable(_TIME), "When its throttle ends, or null if it has none."),
    ),
    "Partitions": _with_names(
        partitions=_list_of("PartitionStats", "Tenants, most ready jobs first.")
    ),
    "Tasks": _object(tasks=doc({"type": "array", "items": _TEXT}, "The names of the tasks.")),
    "Minute": _object(
        at=doc(_TIME, "The start of the minute."),
        leases=doc(_COUNT, "Leases granted in this minute."),
        completed=doc(_COUNT, "Jobs that completed in this minute."),
        failed=doc(_COUNT, "Jobs that failed in this minute."),
        ready=doc(nullable(_COUNT), "Ready jobs, or null if no sample was recorded."),
        leased=doc(nullable(_COUNT), "Running jobs, or null if no sample was recorded."),
        scheduled=doc(nullable(_COUNT), "Scheduled jobs, or null if no sample was recorded."),
        oldest_wait=doc(nullable(_NUMBER), "Age of the oldest ready job in seconds, if recorded."),
        waiting=doc(
            {"type": "object", "additionalProperties": _COUNT},
            "Ready jobs by tenant key, for the 10 tenants with the largest backlogs.",
        ),
    ),
    "Minutes": _with_names(
        minutes=_list_of("Minute", "Each minute of the last hour, oldest first.")
    ),
    "Finding": _object(
        id=doc(
            _TEXT,
            "The check, such as store, database, workers, backlog, age, limits or reclaim.",
        ),
        status=doc(_STATUS, "The result of the check."),
        sentence=doc(_TEXT, "A description of the result. The wording may change."),
        facts={
            "type": "object",
            "description": "The values behind the finding. Durations are in seconds.",
            "additionalProperties": {"type": ["string", "number", "boolean", "null"]},
        },
    ),
    "QueueHealth": _object(
        queue=QUEUE_NAME, status=_STATUS, findings=doc(_FINDINGS, "One finding per check.")
    ),
    "Health": {
        "type": "object",
        "description": "Unauthenticated requests get only the status.",
        "required": ["status"],
        "properties": {
            "status": _STATUS,
            "findings": doc(_FINDINGS, "Findings that affect all queues."),
            "queues": _list_of("QueueHealth", "The health of each queue."),
        },
    },
}
