"""The fields of every request. Both validation and the OpenAPI document use these declarations."""

from __future__ import annotations

from functools import partial
from typing import Any, Final

from vtrr_django.api import fields, schema
from vtrr_django.api.fields import Cleaner, Field, Object, array, choice, integer, seconds, text
from vtrr_django.api.schema import Schema, ref
from vtrr_django.api.tokens import MAX_TOKEN_LENGTH
from vtrr_django.domain import values
from vtrr_django.domain.http import protocol as http_protocol
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.job.progress import MAX_AMOUNT, MAX_TEXT_LENGTH
from vtrr_django.domain.job.unique_keys import PREFIXES, ClientKey
from vtrr_django.enqueuing.enqueue import CHUNK
from vtrr_django.exceptions import ValidationError
from vtrr_django.execution.error_text import MAX_ERROR_CLASS, MAX_REASON, MAX_TRACEBACK
from vtrr_django.tasks.job_options import ITEM_KEYS
from vtrr_django.tasks.lock_options import MAX_LOCK_LIMIT

MAX_REQUEUED: Final = 1000

_NO_NUL: Final = r"^[^\u0000]*$"

REQUEST_SCHEMAS: Final[dict[str, Schema]] = {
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
}


def _component(name: str, field: Field) -> Field:
    """Add a field's schema to ``REQUEST_SCHEMAS``, and return a field that refers to it."""
    REQUEST_SCHEMAS[name] = field.schema
    return Field(ref(name), field.clean)


def _key(string: Schema, description: str = "", clean: Cleaner = fields.unchecked) -> Field:
    """Return a field for a key or an id, which can also be sent as an integer."""
    return Field(string | {"type": ["string", "integer"]}, clean, description)


def _worker_id(description: str) -> Field:
    return _key(schema.printable(values.MAX_WORKER_ID_LENGTH), description, values.check_worker_id)


# Enqueuing. Queue.put_all() validates every job, so only values that need conversion from JSON
# have to be cleaned here.

_EXPIRES_IN = seconds("Seconds from now.", 0.001)
_EXPIRES_AT = fields.timestamp("A timestamp with a UTC offset.")
_EXPIRES = Field(
    {"anyOf": [_EXPIRES_IN.schema, _EXPIRES_AT.schema | {"type": "string"}]},
    lambda value, path: (_EXPIRES_AT if isinstance(value, str) else _EXPIRES_IN).clean(value, path),
    "When the job fails instead of starting. It must be due before then. Default: never.",
)
_TYPES = fields.of_type(
    {"type": ["object", "string"]},
    'The strings that stand for Python types, as in {"kwargs": {"due": "date"}}. Each must be '
    "valid for its type.",
)
_VALUE = Object(value=Field({}, description="The return value. Default: null."), types=_TYPES)
_CONTEXT = Object(
    value=fields.of_type(REQUEST_SCHEMAS["Arguments"], "One value for each propagator."),
    types=_TYPES,
)
_OPTIONS = Object(
    types=_TYPES,
    expires=_EXPIRES,
    context=Field(_CONTEXT.schema, _CONTEXT.clean, "The job's context."),
)

_ITEM_FIELDS = {
    "expires": _EXPIRES,
    "args": Field(
        {"type": "array", "items": ref("Value")},
        description="Positional arguments. Together with kwargs, they must fit in "
        "MAX_PAYLOAD_BYTES. Default: [].",
    ),
    "kwargs": Field(
        ref("Arguments"), description="Keyword arguments, or the message's fields. Default: {}."
    ),
    "weight": integer(
        values.MIN_WEIGHT,
        values.MAX_WEIGHT,
        "The job's cost, charged against its tenant's share. Default: 1.",
    ),
    "priority": integer(
        values.MIN_PRIORITY,
        values.MAX_PRIORITY,
        "Higher priorities run first within a tenant, never across tenants. Default: 0.",
    ),
    "delay": seconds(
        "Seconds until the job is ready. Cannot be combined with scheduled_at. Default: 0."
    ),
    "scheduled_at": fields.timestamp(
        "When the job becomes ready: a timestamp with a UTC offset, or Unix time in seconds. "
        f"The year must be from {values.MIN_DUE_YEAR} to {values.MAX_DUE_YEAR}. Default: now."
    ),
    "msg_id": _key(
        schema.MSG_ID,
        "An idempotency key. If the tenant's job with this key is waiting, running or in the "
        "history, its id is returned and no job is added. A tenant's tasks share these keys.",
        lambda value, path: ClientKey(value) if isinstance(value, str) else value,
    ),
    "unique": choice(
        PREFIXES,
        "Add no job if the tenant has one with the same task and arguments that has not started, "
        "or has not finished. Its id is returned instead. Cannot be combined with msg_id.",
    ),
    "unique_on": array(
        text("A keyword argument."), 0, 100, "What unique and debounce compare. Default: all."
    ),
    "debounce": seconds("A delay that also makes the job unique until it starts."),
    "lock": _key(
        schema.printable(values.MAX_LOCK_LENGTH),
        "The name of the tenant's lock that the job needs. Default: that of its task, if any.",
    ),
    "lock_limit": integer(1, MAX_LOCK_LIMIT, "How many jobs may hold the lock. Default: 1."),
    "ordered": fields.boolean("Keep the lock through retries and snoozes. Default: false."),
    "parent_id": _key(schema.JOB_ID, "The id of the job that created this one."),
    "id": _key(schema.JOB_ID, f"{schema.JOB_ID['description']} Default: a new UUIDv7."),
}
_WAITER = Object(lock=text("The name of the ordered lock that the running job holds, if any."))
_WAITED = Field(
    _WAITER.schema,
    _WAITER.clean,
    "The Python client sends this for a running job that has waited for room. Other such jobs then "
    "don't count toward PARTITION_BACKLOG. It is only read at the top level of the request.",
)
_JOB = _component(
    "Job",
    Object(
        ["task"],
        task=Field(schema.TASK),
        partition_key=_key(schema.PARTITION_KEY),
        **{name: _ITEM_FIELDS[name] for name in ITEM_KEYS},
        options=Field(
            _OPTIONS.schema, _OPTIONS.clean, "What the Python client stores with the arguments."
        ),
        successor=fields.boolean(
            "Exempt the job from PARTITION_BACKLOG, because it is the one follow-up of a running "
            "job. This is ignored in a list of jobs."
        ),
        waited=_WAITED,
    ),
)
_CONFLICTS = (
    *(("delay", "scheduled_at"), ("debounce", "delay"), ("debounce", "scheduled_at")),
    *(("msg_id", "unique"), ("msg_id", "debounce")),
)


def _having(*names: str, **others: Schema) -> Schema:
    """Return a schema for jobs that have these keys. A key that is null doesn't count."""
    given = {name: {"not": {"type": "null"}} for name in names}
    return {"required": list(names), "properties": given | others}


_NULL, _FILLED = {"type": "null"}, {"type": "array", "minItems": 1}
_TRUE, _SEVERAL = {"const": True}, {"type": "integer", "minimum": 2}
REQUEST_SCHEMAS["Job"]["not"] = {
    "anyOf": [
        *(_having(*pair) for pair in _CONFLICTS),
        _having("unique_on", unique=_NULL, debounce=_NULL),
        _having("unique_on", "args", unique_on=_FILLED, args=_FILLED),
        _having("ordered", ordered=_TRUE, lock=_NULL),
        _having("lock_limit", lock_limit=_SEVERAL, lock=_NULL),
        _having("ordered", "lock_limit", ordered=_TRUE, lock_limit=_SEVERAL),
    ]
}
_JOBS = _component(
    "Jobs", Object(["jobs"], jobs=array(_JOB, 1, CHUNK, "The jobs to enqueue."), waited=_WAITED)
)
PUBLISH = fields.one_of(
    _JOB, _JOBS, select=lambda body: _JOB if body.get("jobs") is None else _JOBS
)

# Leases.

TOKEN = text(
    "An opaque value that identifies one lease. Send it back unchanged.", 1, MAX_TOKEN_LENGTH
)
_RUNTIME = seconds("Seconds that the job has run. Default: the time since it was leased.")
_DELAY = seconds("Seconds until a retried or snoozed job is ready. Default: 0.")
_VISIBILITY_TIMEOUT = seconds(
    "Seconds until the lease expires. Default: the queue's LEASE_SECONDS.",
    http_protocol.MIN_LEASE_SECONDS,
    http_protocol.MAX_LEASE_SECONDS,
)
_LEASE = {"id": _key(schema.JOB_ID, clean=values.check_job_id), "token": TOKEN, "runtime": _RUNTIME}
_ERROR = {
    "reason": text(f"Why the job did not complete. Truncated to {MAX_REASON:,} characters."),
    "error_class": text(
        f"The exception's class name. Truncated to {MAX_ERROR_CLASS:,} characters."
    ),
    "traceback": text(f"The traceback. Truncated to {MAX_TRACEBACK:,} characters."),
}
_EFFECTS = {
    "ack": "Mark the job as completed.",
    "fail": "Mark the job as failed.",
    "retry": "Run the job again after the delay. This counts as a retry.",
    "snooze": "Run the job again after the delay. This does not count as a retry.",
    "release": "Make the job ready again now. This does not count as a retry.",
    "renew": "Extend the lease.",
}
_KINDS = [kind.value for kind in OutcomeKind]
_KIND = choice(_KINDS, " ".join(f"{kind}: {_EFFECTS[kind]}" for kind in _KINDS))
_RESULT = Field(
    _VALUE.schema,
    _VALUE.clean,
    "For an ack, a result to store. If it breaks the rules for arguments or exceeds "
    "MAX_RESULT_BYTES, the job fails instead. Default: no result.",
)
_OUTCOME = _component(
    "Outcome",
    Object(["kind", "id", "token"], kind=_KIND, **_LEASE, delay=_DELAY, **_ERROR, result=_RESULT),
)

ACK = Object(["token"], token=TOKEN, runtime=_RUNTIME)
FAIL = _component("Fail", Object(["id", "token"], **_LEASE, **_ERROR))
CLAIM = _component(
    "Claim",
    Object(
        ["worker_id"],
        worker_id=_worker_id("A name for the worker, shown in the admin and the history."),
        limit=integer(
            1,
            http_protocol.MAX_CLAIMED,
            "The maximum number of jobs. The server caps it at "
            f"{http_protocol.MAX_CLAIMED_BYTES:,} divided by MAX_PAYLOAD_BYTES. Default: 1.",
        ),
        visibility_timeout=_VISIBILITY_TIMEOUT,
        wait=seconds(
            "Seconds to wait for a job if none is available (long polling). VTRR['LONG_POLLS'] "
            "limits how many requests can wait. Default: 0.",
            maximum=http_protocol.MAX_WAIT,
        ),
    ),
)
FINISH = _component(
    "Finish",
    Object(
        ["outcomes"],
        outcomes=array(_OUTCOME, 0, http_protocol.MAX_OUTCOMES, "The outcome of each job."),
        claim=Field(
            CLAIM.schema, CLAIM.clean, "Also lease more jobs. Default: no jobs are leased."
        ),
    ),
)
RENEW = _component(
    "Renew",
    Object(
        ["leases"],
        worker_id=_worker_id("The worker that holds the leases. It is recorded as active."),
        leases=array(
            Object(["id", "token"], **_LEASE), 1, http_protocol.MAX_RENEWALS, "The leases to renew."
        ),
        stopping=fields.boolean(
            "Whether the worker is shutting down. If so, these leases count no timeout if they "
            "expire. Default: no change.",
        ),
        visibility_timeout=_VISIBILITY_TIMEOUT,
    ),
)
_REPORT = Object(
    ["id", "token"],
    id=_LEASE["id"],
    token=TOKEN,
    done=seconds("The amount of work that is done. Without it, nothing is saved.", 0, MAX_AMOUNT),
    total=seconds("The whole amount. Default: unknown.", 0, MAX_AMOUNT),
    text=text(f"A description. Truncated to {MAX_TEXT_LENGTH} characters."),
)
REPORTS = _component(
    "Reports",
    Object(["jobs"], jobs=array(_REPORT, 1, http_protocol.MAX_RENEWALS, "Your running jobs.")),
)


def _action(name: str, **extra: Field) -> Field:
    action = Field({"const": name}, description=_EFFECTS[name])
    return Object(["action", "token"], token=TOKEN, action=action, runtime=_RUNTIME, **extra)


def _select_action(body: dict[str, Any]) -> Field:
    return _ACTIONS[choice(_ACTIONS).clean(body.get("action"), "action")]


_ACTIONS = {
    "snooze": _action("snooze", delay=_DELAY, reason=_ERROR["reason"]),
    "retry": _action("retry", delay=_DELAY, reason=_ERROR["reason"]),
    "renew": _action("renew", visibility_timeout=_VISIBILITY_TIMEOUT),
    "release": _action("release"),
}
CHANGE = _component("Change", fields.one_of(*_ACTIONS.values(), select=_select_action))

# Managing and inspecting queues.

_clean_tenant = partial(values.check_partition_key, required=False)
_TENANT = fields.NotNull(  # The queue's methods validate it.
    _key(schema.PARTITION_KEY).schema, description="The tenant's key. Omit it for the whole queue."
)
PARTITION = _component("Partition", Object(partition_key=_TENANT))
THROTTLE = _component(
    "Throttle",
    Object(["seconds"], seconds=seconds("How long to start no jobs."), partition_key=_TENANT),
)
PARTITIONS = Object(
    partition_key=Field(
        schema.PARTITION_KEY, _clean_tenant, "Return only this tenant. Default: all tenants."
    ),
    name=fields.text('Return only the tenants for which "Name (key)" contains this text.', 1, 1000),
    limit=integer(1, 1000, "The maximum number of tenants.", default=100),
)
TASKS = Object(
    task=Field(
        schema.TASK,
        values.check_task_name,
        "Return only this task or, if it is unknown, the most similar ones.",
    )
)
QUEUES = Object(
    include=choice(
        ["counts"],
        "Without this, the standalone server returns only a list of names.",
        type="string",
    )
)

_LOOKUP_ID = _key(
    schema.JOB_ID | {"pattern": rf"^\s*[!-~]{{1,{values.MAX_ID_LENGTH}}}\s*$"},
    clean=values.check_lookup_id,
)
_BY_IDS = Object(
    ["ids"],
    ids=array(
        _LOOKUP_ID,
        1,
        MAX_REQUEUED,
        "The jobs to requeue. Ids that are not failed jobs are ignored.",
    ),
    limit=Field({"type": "null"}, description="Cannot be combined with ids."),
    failed_until=Field({"type": "null"}, description="Cannot be combined with ids."),
)
_OLDEST = Object(
    ["limit"],
    ids=Field({"type": "null"}, description="Cannot be combined with limit."),
    limit=integer(1, MAX_REQUEUED, "Requeue up to this many failed jobs, oldest first."),
    failed_until=fields.timestamp("Leave the jobs that failed after this time."),
)


def _select_requeue(body: dict[str, Any]) -> Field:
    _BY_IDS.check_keys(body, "")
    if (body.get("ids") is None) == (body.get("limit") is None):
        raise ValidationError("ids", "Specify exactly one of ids and limit.")
    if body.get("ids") is not None and body.get("failed_until") is not None:
        raise ValidationError("failed_until", "Cannot be combined with ids.")
    return _OLDEST if body.get("ids") is None else _BY_IDS


REQUEUE = _component("Requeue", fields.one_of(_BY_IDS, _OLDEST, select=_select_requeue))

_BATCH_ID = _key(_LOOKUP_ID.schema, "The batch's id.", values.check_lookup_id)
STOP = _component("Stop", Object(["id"], id=_LOOKUP_ID))
CANCEL_BATCH = _component("CancelBatch", Object(["id"], id=_BATCH_ID))
BATCHES = Object(
    partition_key=PARTITIONS.fields["partition_key"],
    before=Field(schema.JOB_ID, values.check_job_id, "The last id of the previous page."),
    limit=integer(1, 1000, "The maximum number of batches.", default=20),
)
