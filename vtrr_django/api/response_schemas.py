"""What the API gives."""

from __future__ import annotations

from typing import Final

from vtrr_django.api.schema import (
    COUNT,
    FLAG,
    JOB_ID,
    MOMENT,
    MSG_ID,
    PARTITION_KEY,
    QUEUE_NAME,
    TASK,
    TOKEN,
    Schema,
    about,
    nullable,
    ref,
    told,
)
from vtrr_django.health import STATUSES
from vtrr_django.queues.overview import COUNTED

RETRY_AFTER: Final = (
    "Seconds to wait before polling again. Present only if no job was available and the request "
    "could not wait because the server's long poll limit was reached."
)

_NUMBER: Final[Schema] = {"type": "number"}

_STATUS: Final[Schema] = about({"enum": list(STATUSES)}, "The worst status of any finding.")

_FINDINGS: Final[Schema] = {"type": "array", "items": ref("Finding")}
_TEXT: Final[Schema] = {"type": "string"}
_ENGINE: Final = about(_TEXT, "The queue's ENGINE setting.")
_PAUSED: Final = about(FLAG, "Whether the queue is paused.")
_READY: Final = about(COUNT, "The number of ready jobs.")
_SCHEDULED: Final = about(COUNT, "The number of jobs scheduled to run later.")
_RUNNING: Final = about(COUNT, "The number of running jobs.")
_TENANTS: Final = about(COUNT, "The number of tenants with ready jobs.")
_RETRIES: Final = about(COUNT, "How many times the job has been retried.")
_OLDEST_WAIT: Final = about(_NUMBER, "Age of the oldest ready job in seconds, or 0.")
_OLDEST_AT: Final = about(nullable(MOMENT), "When the oldest ready job became ready, if any.")
_DONE_EACH: Final = about(
    {"type": "array", "items": FLAG},
    "One result per item, in request order. False means that you no longer hold that lease.",
)


def _list_of(name: str, description: str) -> Schema:
    return about({"type": "array", "items": ref(name)}, description)


def _ended(**more: Schema) -> Schema:
    return told(
        id=JOB_ID,
        task_name=about(_TEXT, TASK["description"]),
        partition_key=PARTITION_KEY,
        worker_id=about(_TEXT, "The worker that last ran the job."),
        delivery_count=_RETRIES,
        **more,
    )


def _handed_out(**more: Schema) -> Schema:
    described = told(**more, jobs=_list_of("LeasedJob", "The leased jobs, if any."))
    described["properties"]["retry_after"] = COUNT | {"description": RETRY_AFTER}
    return described


GIVEN: Final[dict[str, Schema]] = {
    "Error": {
        "type": "object",
        "required": ["error"],
        "properties": {
            "error": {
                "type": "string",
                "description": "A description of the problem. The wording may change.",
            },
            "path": {"type": "string", "description": "The invalid field, such as jobs[3].weight."},
            "done": {
                "anyOf": [{"const": False}, {"type": "integer", "minimum": 1}],
                "description": (
                    "False if you no longer hold the lease. A number if the request partly "
                    "succeeded: the number of jobs requeued, or 1 if the pause or resume took "
                    "effect."
                ),
            },
        },
    },
    "Ids": told(
        ids=about(
            {"type": "array", "items": JOB_ID},
            "The ids of the enqueued jobs in request order, or the ids of the requeued jobs.",
        )
    ),
    "Done": told(done=about({"const": True}, "The request succeeded.")),
    "DoneEach": told(done=_DONE_EACH),
    "LeasedJob": told(
        id=JOB_ID,
        queue=QUEUE_NAME,
        task=TASK,
        args=about({"type": "array"}, "Positional arguments."),
        kwargs=about({"type": "object"}, "Keyword arguments, or the message's fields."),
        partition_key=PARTITION_KEY,
        weight=about(COUNT, "The job's cost, charged against its tenant's share."),
        priority=about({"type": "integer"}, "Higher priorities run first within a tenant."),
        token=TOKEN,
        delivery_count=_RETRIES,
        timeouts=about(COUNT, "How many of the job's leases have expired."),
        parent_id=about(nullable(JOB_ID), "The id of the job that created this one."),
        msg_id=about(nullable(MSG_ID), "The job's idempotency key."),
        enqueued_at=about(MOMENT, "When the job was enqueued."),
        lease_expires_at=about(MOMENT, "When the lease expires unless it is renewed."),
        ready_at=about(nullable(MOMENT), "When the job became ready, if known."),
    ),
    "Claimed": _handed_out(),
    "Finished": _handed_out(done=_DONE_EACH),
    "Queue": told(
        queue=QUEUE_NAME,
        engine=_ENGINE,
        celery_queue=about(nullable(_TEXT), "The queue's CELERY_QUEUE setting."),
        paused=nullable(_PAUSED),
        ready=nullable(_READY),
        claimed=nullable(_RUNNING),
        scheduled=nullable(_SCHEDULED),
        partitions_waiting=nullable(_TENANTS),
        oldest_wait_seconds=nullable(_OLDEST_WAIT),
        failed=about(nullable(COUNT), f"Failed jobs in the history, up to {COUNTED + 1:,}."),
        completed=about(nullable(COUNT), f"Completed jobs in the history, up to {COUNTED + 1:,}."),
        workers=nullable(COUNT | {"description": "Workers seen in the last minute."}),
        trouble=nullable(
            {
                "type": "string",
                "description": (
                    "The error if the queue or its history is unavailable. The affected fields are "
                    "then null."
                ),
            }
        ),
    ),
    "Queues": told(queues=_list_of("Queue", "All configured queues.")),
    "Stats": told(
        queue=QUEUE_NAME,
        engine=_ENGINE,
        paused=_PAUSED,
        ready=_READY,
        claimed=_RUNNING,
        scheduled=_SCHEDULED,
        failed=about(COUNT, "The number of failed jobs in the history."),
        completed=about(COUNT, "The number of completed jobs in the history."),
        partitions_waiting=_TENANTS,
        oldest_ready_at=_OLDEST_AT,
        oldest_wait_seconds=_OLDEST_WAIT,
        recent_failures=_list_of("Failure", "The 20 most recently failed jobs."),
        recent_runs=_list_of("Run", "The 20 most recently completed jobs."),
    ),
    "Failure": _ended(
        failed_at=about(MOMENT, "When the job failed."),
        reason=about(
            _TEXT, "Why the job failed. Staff need the see_payloads permission to see it."
        ),
    ),
    "Run": _ended(
        completed_at=about(MOMENT, "When the job completed."),
        runtime=about(nullable(_NUMBER), "The run time in seconds, if known."),
    ),
    "PartitionStats": told(
        partition_key=PARTITION_KEY,
        ready=_READY,
        scheduled=_SCHEDULED,
        leased=_RUNNING,
        share=about(_NUMBER, "The tenant's share, relative to other tenants."),
        limit=about(nullable(COUNT), "The tenant's concurrency limit, or null if it has none."),
        paused=about(FLAG, "Whether the tenant is paused."),
        oldest_ready_at=_OLDEST_AT,
        virtual_time=about(_NUMBER, "The tenant's position in the fair order. The lowest is next."),
        lag=about(_NUMBER, "How far the tenant's virtual time is ahead of the queue's."),
        candidate=about(FLAG, "Whether the scheduler considers the tenant for the next lease."),
    ),
    "Partitions": told(partitions=_list_of("PartitionStats", "Tenants, most ready jobs first.")),
    "Minute": told(
        at=about(MOMENT, "The start of the minute."),
        leases=about(COUNT, "Leases granted in this minute."),
        completed=about(COUNT, "Jobs that completed in this minute."),
        failed=about(COUNT, "Jobs that failed in this minute."),
        ready=about(nullable(COUNT), "Ready jobs, or null if no sample was recorded."),
        leased=about(nullable(COUNT), "Running jobs, or null if no sample was recorded."),
        scheduled=about(nullable(COUNT), "Scheduled jobs, or null if no sample was recorded."),
        oldest_wait=about(
            nullable(_NUMBER), "Age of the oldest ready job in seconds, if recorded."
        ),
        waiting=about(
            {"type": "object", "additionalProperties": COUNT},
            "Ready jobs by tenant key, for the 10 tenants with the largest backlogs.",
        ),
    ),
    "Minutes": told(minutes=_list_of("Minute", "Each minute of the last hour, oldest first.")),
    "Finding": told(
        id={
            "type": "string",
            "description": (
                "The check: store, database, workers, backlog, age, reclaim, outbox, beat or "
                "settings."
            ),
        },
        status=about(_STATUS, "The result of the check."),
        sentence=about(_TEXT, "A description of the result. The wording may change."),
        facts={
            "type": "object",
            "description": "The values behind the finding. Durations are in seconds.",
            "additionalProperties": {"type": ["string", "number", "boolean", "null"]},
        },
    ),
    "QueueHealth": told(
        queue=QUEUE_NAME, status=_STATUS, findings=about(_FINDINGS, "One finding per check.")
    ),
    "Health": {
        "type": "object",
        "description": "Unauthenticated requests get only the status.",
        "required": ["status"],
        "properties": {
            "status": _STATUS,
            "findings": about(_FINDINGS, "Findings that affect all queues."),
            "queues": _list_of("QueueHealth", "The health of each queue."),
        },
    },
}
