"""What the API takes."""

from __future__ import annotations

from typing import Final

from vtrr_django.api.claiming import (
    ACTIONS,
    LONGEST_LEASE,
    MOST_BYTES,
    MOST_CLAIMED,
    MOST_OUTCOMES,
    MOST_RENEWED,
    SHORTEST_LEASE,
)
from vtrr_django.api.controls import MOST_REQUEUED
from vtrr_django.api.params import LONGEST_TEXT
from vtrr_django.api.polling import LONGEST_WAIT
from vtrr_django.api.publishing import MOST_JOBS
from vtrr_django.api.schema import (
    JOB_ID,
    MOMENT,
    MSG_ID,
    PARTITION_KEY,
    RUNTIME,
    TASK,
    TOKEN,
    Schema,
    about,
    asked,
    items,
    name,
    or_integer,
    ref,
    seconds,
    whole,
)
from vtrr_django.domain import job as limits
from vtrr_django.domain.transport import KINDS
from vtrr_django.domain.values import END_OF_DUE_YEARS, MAX_DUE_YEAR, MIN_DUE_YEAR
from vtrr_django.execution.error_text import MAX_ERROR_CLASS, MAX_REASON, MAX_TRACEBACK

_NO_NUL: Final = r"^[^\u0000]*$"

_JOB_ID = or_integer(JOB_ID)
_LOOKUP_ID = _JOB_ID | {"pattern": rf"^\s*[!-~]{{1,{limits.MAX_ID_LENGTH}}}\s*$"}
_PARTITION_KEY = or_integer(PARTITION_KEY)
_WORKER_ID = or_integer(name(limits.MAX_WORKER_ID_LENGTH))
_TEXT = {"type": "string", "maxLength": LONGEST_TEXT}
_VISIBILITY = seconds(
    SHORTEST_LEASE,
    LONGEST_LEASE,
    description="Seconds until the lease expires. Default: the queue's LEASE_SECONDS.",
)
_YEARS = "^(19[7-9][0-9]|20[0-9][0-9]|21[0-9][0-9])-"

_JOB: Final = asked(
    "task",
    task=TASK,
    args={
        "type": "array",
        "items": ref("Value"),
        "description": (
            "Positional arguments. Together with kwargs, they must fit in MAX_PAYLOAD_BYTES. "
            "Default: []."
        ),
    },
    kwargs=about(ref("Arguments"), "Keyword arguments, or the message's fields. Default: {}."),
    partition_key=_PARTITION_KEY,
    weight=whole(
        limits.MIN_WEIGHT,
        limits.MAX_WEIGHT,
        description="The job's cost, charged against its tenant's share. Default: 1.",
    ),
    priority=whole(
        limits.MIN_PRIORITY,
        limits.MAX_PRIORITY,
        description=(
            "Higher priorities run first within a tenant, never across tenants. Default: 0."
        ),
    ),
    delay=seconds(
        description=(
            "Seconds until the job is ready. Cannot be combined with scheduled_at. Default: 0."
        )
    ),
    scheduled_at={
        **MOMENT,
        "type": ["string", "number"],
        "pattern": _YEARS,
        "minimum": 0,
        "exclusiveMaximum": END_OF_DUE_YEARS,
        "description": (
            "When the job becomes ready: a timestamp with a UTC offset, or Unix time in seconds. "
            f"The year must be from {MIN_DUE_YEAR} to {MAX_DUE_YEAR}. Default: now."
        ),
    },
    msg_id=or_integer(MSG_ID)
    | {
        "description": (
            "An idempotency key. If a job with this key is waiting, running or in the history, its "
            "id is returned and no job is added."
        )
    },
    parent_id=about(_JOB_ID, "The id of the job that created this one."),
    id=about(_JOB_ID, f"{_JOB_ID['description']} Default: a new UUIDv7."),
) | {
    # Python's JSON knows no "either"; both may be null.
    "not": {
        "required": ["delay", "scheduled_at"],
        "properties": {"delay": {"type": "number"}, "scheduled_at": {"type": ["string", "number"]}},
    }
}

_END: Final[Schema] = {
    "token": TOKEN,
    "delay": seconds(description="Seconds until a retried or snoozed job is ready. Default: 0."),
    "reason": about(
        _TEXT, f"Why the job did not complete. Truncated to {MAX_REASON:,} characters."
    ),
    "error_class": about(
        _TEXT, f"The exception's class name. Truncated to {MAX_ERROR_CLASS:,} characters."
    ),
    "traceback": about(_TEXT, f"The traceback. Truncated to {MAX_TRACEBACK:,} characters."),
    "runtime": RUNTIME,
}

_EFFECTS: Final = {
    "ack": "Mark the job as completed.",
    "fail": "Mark the job as failed.",
    "retry": "Run the job again after the delay. This counts as a retry.",
    "snooze": "Run the job again after the delay. This does not count as a retry.",
    "release": "Make the job ready again now. This does not count as a retry.",
    "renew": "Extend the lease.",
}


def _action(action: str) -> Schema:
    extra = {"visibility_timeout": _VISIBILITY, **_END}
    return asked(
        *("action", "token"),
        action={"const": action, "description": _EFFECTS[action]},
        token=TOKEN,
        runtime=_END["runtime"],
        **{key: extra[key] for key in ACTIONS[action]},
    )


TAKEN: Final[dict[str, Schema]] = {
    "Value": {
        "description": "Any JSON value without NUL characters, nested at most 30 levels deep.",
        "anyOf": [
            {"type": ["null", "boolean", "number"]},
            {"type": "string", "pattern": _NO_NUL},
            {"type": "array", "items": ref("Value")},
            ref("Arguments"),
        ],
    },
    "Arguments": {
        "type": "object",
        "propertyNames": {"pattern": _NO_NUL},
        "additionalProperties": ref("Value"),
    },
    "Job": _JOB,
    "Jobs": asked("jobs", jobs=about(items(ref("Job"), 1, MOST_JOBS), "The jobs to enqueue.")),
    "Claim": asked(
        "worker_id",
        worker_id=about(_WORKER_ID, "A name for the worker, shown in the admin and the history."),
        limit=whole(
            1,
            MOST_CLAIMED,
            description=(
                f"The maximum number of jobs. The server caps it at {MOST_BYTES:,} divided by "
                "MAX_PAYLOAD_BYTES. Default: 1."
            ),
        ),
        visibility_timeout=_VISIBILITY,
        wait=seconds(
            0,
            LONGEST_WAIT,
            description=(
                "Seconds to wait for a job if none is available (long polling). VTRR['LONG_POLLS'] "
                "limits how many requests can wait. Default: 0."
            ),
        ),
    ),
    "Outcome": asked(
        *("kind", "id", "token"),
        kind=about({"enum": list(KINDS)}, " ".join(f"{kind}: {_EFFECTS[kind]}" for kind in KINDS)),
        id=_JOB_ID,
        **_END,
    ),
    "Finish": asked(
        "outcomes",
        outcomes=about(items(ref("Outcome"), 0, MOST_OUTCOMES), "The outcome of each job."),
        claim=about(ref("Claim"), "Also lease more jobs. Default: no jobs are leased."),
    ),
    "Fail": asked(
        *("id", "token"), id=_JOB_ID, **{key: _END[key] for key in _END if key != "delay"}
    ),
    "Change": {"oneOf": [_action(action) for action in ACTIONS]},
    "Renew": asked(
        "leases",
        leases=about(
            items(asked("id", "token", id=_JOB_ID, token=TOKEN, runtime=RUNTIME), 1, MOST_RENEWED),
            "The leases to renew.",
        ),
        visibility_timeout=_VISIBILITY,
        worker_id=_WORKER_ID
        | {"description": "The worker that holds the leases. It is recorded as active."},
    ),
    "Partition": asked(
        partition_key=about(_PARTITION_KEY, "The tenant's key. Default: the whole queue.")
    ),
    "Requeue": {
        "oneOf": [
            asked(
                "ids",
                ids=about(
                    items(_LOOKUP_ID, 1, MOST_REQUEUED),
                    "The jobs to requeue. Ids that are not failed jobs are ignored.",
                ),
                limit=about({"type": "null"}, "Cannot be combined with ids."),
            ),
            asked(
                "limit",
                limit=whole(
                    1,
                    MOST_REQUEUED,
                    description="Requeue up to this many failed jobs, oldest first.",
                ),
                ids=about({"type": "null"}, "Cannot be combined with limit."),
            ),
        ]
    },
}
