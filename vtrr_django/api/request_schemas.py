"""The fields of every request. Both validation and the OpenAPI document use these declarations."""

from datetime import datetime
from functools import partial
from typing import Annotated, Any, Final, Literal, Required

from pydantic import AfterValidator, ConfigDict, Field, SkipValidation, WithJsonSchema, with_config
from typing_extensions import TypeAliasType

from vtrr_django.api import fields
from vtrr_django.api.fields import IN_QUERY, WHOLE, Maybe, Request, Schema, Token, checked, doc
from vtrr_django.domain import values
from vtrr_django.domain.http import protocol
from vtrr_django.domain.job.progress import MAX_AMOUNT, MAX_TEXT_LENGTH
from vtrr_django.domain.job.unique_keys import ClientKey
from vtrr_django.exceptions import ValidationError
from vtrr_django.execution.error_text import MAX_ERROR_CLASS, MAX_REASON, MAX_TRACEBACK
from vtrr_django.queues.enqueuing.enqueue import CHUNK
from vtrr_django.tasks.lock_options import MAX_LOCK_LIMIT

MAX_REQUEUED: Final = 1000


def _key(string: Schema) -> WithJsonSchema:
    """Describe a key or an id, which can also be sent as an integer. This doesn't validate it."""
    return WithJsonSchema(string | {"type": ["string", "integer"]})


def _items(minimum: int, maximum: int, description: str | None = None) -> Any:
    return Field(min_length=minimum, max_length=maximum, fail_fast=True, description=description)


def _having(*names: str, **others: Schema) -> Schema:
    """Return a schema for objects that have these keys. A key that is null doesn't count."""
    given = {name: {"not": {"type": "null"}} for name in names}
    return {"required": list(names), "properties": given | others}


def _excluding(*schemas: Schema) -> Any:
    """Describe the combinations of fields that a request's handler rejects."""
    extra: Any = {"not": {"anyOf": list(schemas)}}
    return with_config(fields.STRICT | ConfigDict(json_schema_extra=extra))


def _check_timestamp(value: object, path: str) -> datetime:
    if isinstance(value, str):
        try:
            value = protocol.time_from_text(value)
        except (ValueError, OverflowError):
            problem = "Must be a timestamp with a UTC offset, such as 2026-11-30T12:00:00Z."
            raise ValidationError(path, problem) from None
    return values.check_due_at(value, path)


def _check_expires(value: object, path: str) -> datetime | float:
    if isinstance(value, str):
        return _check_timestamp(value, path)
    return values.check_number(value, path, 0.001, values.MAX_DELAY)


def _check_types(value: object, path: str) -> object:
    if not isinstance(value, dict | str):
        raise ValidationError(path, "Must be a JSON object or string.")
    return value


_NULL, _FILLED = {"type": "null"}, {"type": "array", "minItems": 1}
_TRUE, _SEVERAL = {"const": True}, {"type": "integer", "minimum": 2}
_NO_NUL: Final = r"^[^\u0000]*$"
_TIME: Final = {"format": "date-time", "pattern": "^(19[7-9][0-9]|20[0-9][0-9]|21[0-9][0-9])-"}
_TIME_OR_NUMBER: Final = _TIME | {"type": ["string", "number"]}
_PASTED_ID: Final = fields.JOB_ID | {"pattern": rf"^\s*[!-~]{{1,{values.MAX_ID_LENGTH}}}\s*$"}

Text = Annotated[str, Field(max_length=1_000_000)]
Seconds = Annotated[float, Field(ge=0, le=values.MAX_DELAY)]
AnyId = Annotated[Any, _key(fields.JOB_ID)]
JobId = Annotated[AnyId, checked(values.check_job_id)]
LookupId = Annotated[Any, _key(_PASTED_ID), checked(values.check_lookup_id)]
TaskName = Annotated[Any, WithJsonSchema(fields.printable(values.MAX_TASK_NAME_LENGTH))]
TenantKey = Annotated[Any, _key(fields.PARTITION_KEY)]
Timestamp = Annotated[
    Any,
    WithJsonSchema(_TIME_OR_NUMBER | {"minimum": 0, "exclusiveMaximum": values.END_OF_DUE_YEARS}),
    checked(_check_timestamp),
]

# Enqueuing. Queue.put_all() validates keys and argument values, so they are only described here.

String = Annotated[str, WithJsonSchema({"type": "string", "pattern": _NO_NUL})]
Value = TypeAliasType(
    "Value",
    Annotated[
        "bool | float | String | list[Value] | Arguments | None",
        doc("Any JSON value without NUL characters, nested at most 30 levels deep."),
    ],
)
Arguments = Annotated[
    dict[Any, SkipValidation[Value]],
    Field(json_schema_extra={"propertyNames": {"pattern": _NO_NUL}}),
]
_EXPIRY = WithJsonSchema(_TIME_OR_NUMBER | {"minimum": 0.001, "maximum": values.MAX_DELAY})
Expires = Annotated[
    Maybe[Annotated[Any, _EXPIRY, checked(_check_expires)]],
    doc(
        "When the job fails instead of starting: a timestamp with a UTC offset, or seconds from "
        "now. It must be due before then. Default: never."
    ),
]
Types = Annotated[
    Maybe[Annotated[Any, WithJsonSchema({"type": ["object", "string"]}), checked(_check_types)]],
    doc(
        'The strings that stand for Python types, as in {"kwargs": {"due": "date"}}. Each must be '
        "valid for its type."
    ),
]
MsgId = Annotated[
    Any,
    _key(fields.printable(values.MAX_MSG_ID_LENGTH)),
    AfterValidator(lambda value: ClientKey(value) if isinstance(value, str) else value),
]
Weight = Annotated[int, Field(ge=values.MIN_WEIGHT, le=values.MAX_WEIGHT), WHOLE]
Priority = Annotated[int, Field(ge=values.MIN_PRIORITY, le=values.MAX_PRIORITY), WHOLE]
Lock = Annotated[Any, _key(fields.printable(values.MAX_LOCK_LENGTH))]
LockLimit = Annotated[int, Field(ge=1, le=MAX_LOCK_LIMIT), WHOLE]


class Context(Request, total=False):
    value: Annotated[Maybe[Arguments], doc("One value for each propagator.")]
    types: Types


class Options(Request, total=False):
    types: Types
    expires: Expires
    context: Annotated[Maybe[Context], doc("The job's context.")]


class Waiter(Request, total=False):
    lock: Annotated[Maybe[Text], doc("The ordered lock that the running job holds, if any.")]


Waited = Annotated[
    Maybe[Waiter],
    doc(
        "The Python client sends this for a running job that has waited for room. Other such jobs "
        "then don't count toward PARTITION_BACKLOG. It is ignored inside a list of jobs."
    ),
]


@_excluding(
    _having("delay", "scheduled_at"),
    _having("debounce", "delay"),
    _having("debounce", "scheduled_at"),
    _having("msg_id", "unique"),
    _having("msg_id", "debounce"),
    _having("unique_on", unique=_NULL, debounce=_NULL),
    _having("unique_on", "args", unique_on=_FILLED, args=_FILLED),
    _having("ordered", ordered=_TRUE, lock=_NULL),
    _having("lock_limit", lock_limit=_SEVERAL, lock=_NULL),
    _having("ordered", "lock_limit", ordered=_TRUE, lock_limit=_SEVERAL),
)
class Job(Request, total=False):
    task: Required[Annotated[TaskName, doc("The task's dotted name, or the message's class name.")]]
    partition_key: Annotated[Maybe[TenantKey], doc("The tenant's key. Default: no tenant.")]
    args: Annotated[
        Maybe[list[SkipValidation[Value]]],
        doc("Positional arguments. Together with kwargs, they must fit in MAX_PAYLOAD_BYTES."),
    ]
    kwargs: Annotated[Maybe[Arguments], doc("Keyword arguments or message fields.")]
    weight: Annotated[Maybe[Weight], doc("The job's cost in its tenant's share. Default: 1.")]
    priority: Annotated[Maybe[Priority], doc("The highest runs first within a tenant. Default: 0.")]
    id: Annotated[Maybe[AnyId], doc("The job's id. Default: a new UUIDv7.")]
    msg_id: Annotated[
        Maybe[MsgId],
        doc(
            "An idempotency key. If the tenant's job with this key is waiting, running or in the "
            "history, its id is returned and no job is added. A tenant's tasks share these keys."
        ),
    ]
    parent_id: Annotated[Maybe[AnyId], doc("The id of the job that created this one.")]
    delay: Annotated[Maybe[Seconds], doc("Seconds until the job is ready. Default: 0.")]
    scheduled_at: Annotated[
        Maybe[Timestamp],
        doc("Instead of delay, a timestamp with a UTC offset, or Unix time in seconds."),
    ]
    expires: Expires
    unique: Annotated[
        Maybe[Literal["until_started", "until_finished"]],
        doc(
            "Add no job if the tenant has one with the same task and arguments that has not "
            "started, or has not finished. Its id is returned. Cannot be combined with msg_id."
        ),
    ]
    unique_on: Annotated[
        Maybe[Annotated[list[Text], _items(0, 100)]],
        doc("The kwargs that unique and debounce compare. Default: all."),
    ]
    debounce: Annotated[Maybe[Seconds], doc("A delay that makes the job unique until it starts.")]
    lock: Annotated[Maybe[Lock], doc("The tenant's lock that the job needs. Default: its task's.")]
    lock_limit: Annotated[Maybe[LockLimit], doc("How many jobs may hold the lock. Default: 1.")]
    ordered: Annotated[Maybe[bool], doc("Keep the lock through retries and snoozes.")]
    options: Annotated[Maybe[Options], doc("What the Python client stores with the arguments.")]
    successor: Annotated[
        Maybe[bool],
        doc(
            "Exempt the job from PARTITION_BACKLOG, because it is the one follow-up of a running "
            "job. This is ignored in a list of jobs."
        ),
    ]
    waited: Waited


class Jobs(Request, total=False):
    jobs: Required[Annotated[list[Job], _items(1, CHUNK, "The jobs to enqueue.")]]
    waited: Waited


Publish = fields.one_of(Job | Jobs, lambda body: Job if body.get("jobs") is None else Jobs)

# Leases.

WorkerId = Annotated[
    Any, _key(fields.printable(values.MAX_WORKER_ID_LENGTH)), checked(values.check_worker_id)
]
Runtime = Annotated[Maybe[Seconds], doc("Seconds that the job has run. Default: the lease's age.")]
Delay = Annotated[Maybe[Seconds], doc("Seconds until a retried or snoozed job is ready.")]
Reason = Annotated[Maybe[Text], doc(f"Why the job ended. Truncated to {MAX_REASON:,} characters.")]
Amount = Annotated[
    Any,  # A float would round the next larger integer down to the maximum.
    WithJsonSchema({"type": "number", "minimum": 0, "maximum": MAX_AMOUNT}),
    checked(partial(values.check_number, minimum=0, maximum=MAX_AMOUNT)),
]
LeaseSeconds = Annotated[
    Maybe[Annotated[float, Field(ge=protocol.MIN_LEASE_SECONDS, le=protocol.MAX_LEASE_SECONDS)]],
    doc("Seconds until the lease expires. Default: the queue's LEASE_SECONDS."),
]


class Ack(Request, total=False):
    token: Required[Token]
    runtime: Annotated[Seconds, IN_QUERY, doc("Seconds that the job has run.")]


class Lease(Request, total=False):
    id: Required[JobId]
    token: Required[Token]
    runtime: Runtime


class Fail(Lease, total=False):
    reason: Reason
    error_class: Annotated[Maybe[Text], doc(f"Truncated to {MAX_ERROR_CLASS:,} characters.")]
    traceback: Annotated[Maybe[Text], doc(f"Truncated to {MAX_TRACEBACK:,} characters.")]


class Result(Request, total=False):
    value: Annotated[Maybe[Any], doc("The return value. Default: null.")]
    types: Types


class Outcome(Fail, total=False):
    kind: Annotated[
        Required[Literal["ack", "fail", "retry", "snooze", "release"]],
        doc(
            "ack completes the job, and fail fails it. retry and snooze run it again after the "
            "delay, and release does so now. Only retry counts as a retry."
        ),
    ]
    delay: Delay
    result: Annotated[
        Maybe[Result],
        doc(
            "For an ack, a result to store. If it breaks the rules for arguments or exceeds "
            "MAX_RESULT_BYTES, the job fails instead."
        ),
    ]


class Claim(Request, total=False):
    worker_id: Required[Annotated[WorkerId, doc("The worker's name in the admin and the history.")]]
    limit: Annotated[
        Maybe[Annotated[int, Field(ge=1, le=protocol.MAX_CLAIMED), WHOLE]],
        doc(
            f"The maximum number of jobs. The server caps it at {protocol.MAX_CLAIMED_BYTES:,} "
            "divided by MAX_PAYLOAD_BYTES. Default: 1."
        ),
    ]
    visibility_timeout: LeaseSeconds
    wait: Annotated[
        Maybe[Annotated[float, Field(ge=0, le=protocol.MAX_WAIT)]],
        doc("Seconds to wait for a job. VTRR['LONG_POLLS'] limits how many requests can wait."),
    ]


class Finish(Request, total=False):
    outcomes: Required[Annotated[list[Outcome], _items(0, protocol.MAX_OUTCOMES, "One per job.")]]
    claim: Annotated[Maybe[Claim], doc("Also lease more jobs.")]


class Renew(Request, total=False):
    worker_id: Annotated[Maybe[WorkerId], doc("The worker, which is then recorded as active.")]
    leases: Required[Annotated[list[Lease], _items(1, protocol.MAX_RENEWALS, "Leases to renew.")]]
    stopping: Annotated[
        Maybe[bool],
        doc(
            "Whether the worker is shutting down. If so, these leases count no timeout if they "
            "expire. Default: no change."
        ),
    ]
    visibility_timeout: LeaseSeconds


class Report(Request, total=False):
    id: Required[JobId]
    token: Required[Token]
    done: Annotated[Maybe[Amount], doc("The amount that is done. Without it, nothing is saved.")]
    total: Annotated[Maybe[Amount], doc("The whole amount. Default: unknown.")]
    text: Annotated[Maybe[Text], doc(f"A description. Truncated to {MAX_TEXT_LENGTH} characters.")]


class Reports(Request):
    jobs: Annotated[list[Report], _items(1, protocol.MAX_RENEWALS, "Your running jobs.")]


class _Action(Request, total=False):
    token: Required[Token]
    runtime: Runtime


class Postpone(_Action, total=False):
    action: Required[Annotated[Literal["snooze", "retry"], doc("A snooze counts no retry.")]]
    delay: Delay
    reason: Reason


class Extend(_Action, total=False):
    action: Required[Annotated[Literal["renew"], doc("Extend the lease.")]]
    visibility_timeout: LeaseSeconds


class Release(_Action):
    action: Annotated[Literal["release"], doc("Make the job ready now, without counting a retry.")]


def _select_action(body: dict[str, Any]) -> Any:
    forms = {"snooze": Postpone, "retry": Postpone, "renew": Extend, "release": Release}
    if not isinstance(action := body.get("action"), str) or action not in forms:
        raise ValidationError("action", f"Must be one of {', '.join(forms)}.")
    return forms[action]


Change = fields.one_of(Postpone | Extend | Release, _select_action)

# Managing and inspecting queues.

PageSize = Annotated[int, Field(ge=1, le=1000), WHOLE, IN_QUERY]
TenantFilter = Annotated[
    Any,
    WithJsonSchema(fields.PARTITION_KEY),
    checked(partial(values.check_partition_key, required=False)),
    doc("Return only this tenant. Default: all tenants."),
]


class Partition(Request, total=False):
    # The queue's methods validate it, and reject null.
    partition_key: Annotated[TenantKey, doc("The tenant's key. Omit it for the whole queue.")]


class Throttle(Partition):
    seconds: Annotated[Seconds, doc("How long to start no jobs.")]


@_excluding(
    _having("ids", "limit"), _having("ids", "failed_until"), _having(ids=_NULL, limit=_NULL)
)
class Requeue(Request, total=False):
    ids: Annotated[
        Maybe[Annotated[list[LookupId], _items(1, MAX_REQUEUED)]],
        doc("The jobs to requeue. Ids that are not failed jobs are ignored."),
    ]
    limit: Annotated[
        Maybe[Annotated[int, Field(ge=1, le=MAX_REQUEUED), WHOLE]],
        doc("Requeue up to this many failed jobs, oldest first."),
    ]
    failed_until: Annotated[Maybe[Timestamp], doc("With limit, leave the jobs that failed later.")]


class Stop(Request):
    id: LookupId


class CancelBatch(Request):
    id: Annotated[LookupId, doc("The batch's id.")]


class BatchesQuery(Request, total=False):
    partition_key: TenantFilter
    before: Annotated[JobId, WithJsonSchema(fields.JOB_ID), doc("The previous page's last id.")]
    limit: Annotated[PageSize, Field(default=20, description="The maximum number of batches.")]


class PartitionsQuery(Request, total=False):
    partition_key: TenantFilter
    name: Annotated[
        str,
        Field(min_length=1, max_length=1000),
        doc('Return only the tenants for which "Name (key)" contains this text.'),
    ]
    limit: Annotated[PageSize, Field(default=100, description="The maximum number of tenants.")]


class TasksQuery(Request, total=False):
    task: Annotated[
        TaskName,
        checked(values.check_task_name),
        doc("Return only this task or, if it is unknown, the most similar ones."),
    ]


class QueuesQuery(Request, total=False):
    include: Annotated[Literal["counts"], doc("Without it, the standalone server lists names.")]
