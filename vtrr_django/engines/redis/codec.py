"""Encode the arguments of the Lua scripts and decode their replies."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator, Mapping, Sequence
from json.encoder import encode_basestring
from typing import Any, Final, NamedTuple

from vtrr_django.db.fields import from_microseconds, to_microseconds
from vtrr_django.domain.attempts import encode_error, read_attempts
from vtrr_django.domain.chunks import chunked, chunked_by_size
from vtrr_django.domain.job import (
    LeasedJob,
    NewJob,
    Outcome,
    OutcomeKind,
    Reclaimed,
    check_same_job,
)
from vtrr_django.domain.job.msg_ids import checked_match, given_msg_id
from vtrr_django.domain.job.postponement import encode_postponement
from vtrr_django.domain.leasing.request import LeaseRequest, assign_slots
from vtrr_django.domain.payloads.payload import load_payload
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.values import MAX_ID_LENGTH, MAX_PARTITION_KEY_LENGTH, MAX_TASK_NAME_LENGTH
from vtrr_django.engines.shared.history import EndedJob, Failure, timeout_failure

CHUNK_JOBS: Final = 125
PACKED_CHUNK_JOBS: Final = 1000
CHUNK_CHARACTERS: Final = 2_000_000
"""These limits keep one script from blocking Redis for more than a few milliseconds."""

_MIN_PACKED_JOBS: Final = 32

_DEFAULT_PRECEDENCE = 100  # The first byte of a position with priority 0.
_FIELD, _ITEM = "\x1f", "\x1e"
"""ASCII's unit and record separators; no field contains a control character."""

_DEFAULTS = (None, None, None, 0, None)
_PRIORITY_DIGITS = 2
_is_uuid = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){4}[0-9a-f]{8}").fullmatch
_EPOCH = 1_577_836_800_000_000  # as in clock.lua


_DECODE_ERRORS: Final = (ValueError, LookupError, TypeError, RecursionError)
"""The exceptions that decoding a corrupt task can raise."""

_decode_start = json.JSONDecoder().raw_decode


def text(value: Any) -> str:
    """Convert part of a reply to text, replacing invalid bytes."""
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)


def _valid_unicode(value: str) -> str:
    """Replace lone surrogates, which JSON allows but databases reject."""
    return value.encode("utf-8", "replace").decode()


def task_json(task_name: str, payload: str) -> str:
    """Return the value for the ``task`` hash: the payload with the task name added."""
    return f'{{"task_name":{encode_basestring(task_name)},{payload[1:]}'


def split_task(task: str) -> tuple[str, str]:
    """Split :func:`task_json`'s or vtrr-queue's JSON into the task name and the payload.

    A corrupt value is returned unchanged with an empty name, so that it can't block archiving.
    """
    prefix = '{"task_name":'
    try:
        if task.startswith(f'{prefix}"'):
            name, end = _decode_start(task, len(prefix))
            return _valid_unicode(name), "{" + task[end + 1 :]
        body = json.loads(task)
        name, rest = str(body["task_name"]), {"args": body["args"], "kwargs": body["kwargs"]}
    except _DECODE_ERRORS:
        return "", task
    return _valid_unicode(name), _valid_unicode(
        json.dumps(rest, ensure_ascii=False, separators=(",", ":"))
    )


def encode_job(job: NewJob) -> str:
    """Encode one job for ``insert.lua``."""
    due = ""
    if job.due_at is not None:
        due = str(to_microseconds(job.due_at))
    elif job.delay:
        due = f"+{round(job.delay * 1_000_000)}"
    details = _FIELD * 2
    if not _has_no_details(job):
        given = "1" if job.given_id else "0"
        details = _FIELD.join([given, job.parent_id or "", job.msg_id or ""])
    task = task_json(job.task_name, job.payload)
    deliveries = job.delivery_count or ""
    created = "" if job.enqueued_at is None else to_microseconds(job.enqueued_at)
    return (
        f"{job.id}\x1f{job.partition_key}\x1f{job.weight}\x1f{job.priority}\x1f{due}\x1f{task}"
        f"\x1f{job.receipt}\x1f{created}\x1f{details}\x1f{deliveries}\x1e"
    )


def encode_jobs(jobs: Iterable[NewJob]) -> str:
    """Encode jobs for ``insert.lua``."""
    return "".join(map(encode_job, jobs))


def encode_shares(shares: Mapping[str, float]) -> str:
    """Encode tenants' ``SHARES`` values for ``insert.lua``."""
    return "".join(f"{key}{_FIELD}{share:.17g}{_ITEM}" for key, share in shares.items())


def encode_ids(ids: Iterable[str]) -> str:
    """Encode ids as one script argument."""
    return "".join(f"{job_id}{_ITEM}" for job_id in ids)


def chunks(jobs: Sequence[NewJob], packable: bool | None = None) -> Iterator[list[NewJob]]:
    """Split jobs into chunks for one script each. Plain jobs (``packable``) get larger chunks."""
    size = (
        PACKED_CHUNK_JOBS if (is_packable(jobs) if packable is None else packable) else CHUNK_JOBS
    )
    for part in chunked(jobs, size):
        if sum([len(job.payload) for job in part]) <= CHUNK_CHARACTERS:
            yield list(part)
        else:
            yield from chunked_by_size(
                part, lambda job: len(job.payload), max_size=CHUNK_CHARACTERS
            )


def is_plain(job: NewJob) -> bool:
    """Return whether a job is ready now, with no caller-given id, msg_id, parent or retries."""
    return not (job.delay or job.due_at or job.enqueued_at) and _has_no_details(job)


def _has_no_details(job: NewJob) -> bool:
    return (
        not job.given_id and job.msg_id is None and job.parent_id is None and not job.delivery_count
    )


def is_packable(jobs: Sequence[NewJob]) -> bool:
    """Return whether these are many simple jobs of one task and tenant, fit for compact blocks."""
    if len(jobs) < _MIN_PACKED_JOBS:
        return False
    key, name = jobs[0].partition_key, jobs[0].task_name
    for job in jobs:
        # is_plain() is inlined for speed.
        if (
            job.priority
            or job.delay
            or job.given_id
            or job.partition_key != key
            or job.task_name != name
            or (job.due_at, job.msg_id, job.parent_id, job.delivery_count, job.enqueued_at)
            != _DEFAULTS
            or not _is_uuid(job.id)
        ):
            return False
    return True


def encode_plain(job: NewJob, share: float | None) -> tuple[object, ...]:
    """Return the arguments for ``enqueue_one.lua``."""
    declared = "" if share is None else f"{share:.17g}"
    task = task_json(job.task_name, job.payload)
    packed = b"u" + bytes.fromhex(job.id.replace("-", "")) if _is_uuid(job.id) else f"t{job.id}"
    return job.id, job.partition_key, job.weight, job.priority, task, declared, packed, job.receipt


class PackedChunk(NamedTuple):
    """Encoded jobs: HSET arguments for the task and meta hashes, and their order (``packed``)."""

    ids: list[str]
    tasks: list[str]
    metas: list[str]
    packed: bytes


def encode_packed(jobs: Sequence[NewJob], first_tick: int, share: float | None) -> PackedChunk:
    """Encode jobs of one task and tenant compactly, numbering them in order from ``first_tick``."""
    key = jobs[0].partition_key
    tasks: list[str] = []
    metas: list[str] = []
    entries: list[bytes] = []
    name = json.dumps(jobs[0].task_name, ensure_ascii=False)
    start = f'{{"task_name":{name},'
    for position, job in enumerate(jobs, _DEFAULT_PRECEDENCE << 48 | first_tick):
        tasks += (job.id, start + job.payload[1:])
        metas += (job.id, f"{job.weight},{position:014x}:{key}")
        entries.append(position.to_bytes(7, "big") + bytes.fromhex(job.id.replace("-", "")))
    encoded_key = key.encode()
    declared = "-" if share is None else f"{share:.17g}"
    head = f"{declared} {len(encoded_key)} ".encode()
    return PackedChunk(tasks[::2], tasks, metas, head + encoded_key + b"".join(entries))


def encode_slots(request: LeaseRequest, n: int, config: QueueConfig) -> str:
    """Encode the number of slots outside ``RESERVE`` (or -1), then which slot gets each job."""
    unreserved, sizes = request.unreserved(config), request.prefetches
    slots = assign_slots(sizes, n) if len(sizes) < min(n, sum(sizes)) else ()
    return " ".join(map(str, (-1 if unreserved is None else unreserved, *slots)))


def encode_outcome(outcome: Outcome) -> tuple[str, ...]:
    """Return the arguments for ``finish()`` in ``finish.lua``."""
    error = encode_error(outcome.error_class, outcome.traceback) if outcome.log_attempt else ""
    return (
        outcome.kind.value,
        outcome.job_id,
        outcome.token,
        str(round(outcome.delay * 1_000_000)),
        "" if outcome.runtime is None else repr(float(outcome.runtime)),
        encode_postponement(outcome) or outcome.reason,
        outcome.error_class,
        outcome.traceback,
        outcome.result or error,
        "" if outcome.delivery_count is None else str(outcome.delivery_count),
        "1" if outcome.returns_token else "",
    )


def decode_reclaimed(reply: Sequence[Any]) -> list[Reclaimed]:
    """Decode the reply of ``reclaim()`` in ``expiry.lua``."""
    jobs = []
    for fields in chunked(reply, 8):
        job_id, key, task, timeouts, dead, reason, worker_id, weight = map(text, fields)
        if dead == "1" and not reason:
            reason = timeout_failure(int(timeouts), worker_id).reason
        jobs.append(
            Reclaimed(
                job_id=job_id,
                partition_key=key,
                task_name=split_task(task)[0],
                timeouts=int(timeouts),
                dead=dead == "1",
                reason=reason,
                worker_id=worker_id,
                weight=int(weight),
            )
        )
    return jobs


def decode_leased(
    queue: str, reply: Sequence[Any], expires: int
) -> tuple[list[LeasedJob], list[Outcome]]:
    """Decode jobs leased until ``expires`` (microseconds), and failures for the corrupt ones."""
    jobs: list[LeasedJob] = []
    failures: list[Outcome] = []
    expires_at = from_microseconds(expires)
    for raw_id, task, *fields in zip(*[iter(reply)] * 7, strict=True):
        job_id = text(raw_id)
        meta, timeouts, details, attempts, token = map(text, fields)
        try:
            body = json.loads(task.decode())  # Given bytes, json would guess the encoding.
            name, args, kwargs = body["task_name"], body["args"], body["kwargs"]
        except _DECODE_ERRORS as error:
            reason = (
                "The job cannot run because its payload in Redis is corrupt "
                f"({type(error).__name__}). It must be a JSON object with the keys task_name, "
                "args and kwargs."
            )
            fail = OutcomeKind.FAIL
            failures.append(Outcome(kind=fail, job_id=job_id, token=token, reason=reason))
            continue
        key, weight, priority, created, ready_at = read_meta(meta)
        deliveries, parent, msg_id = read_details(details)
        jobs.append(
            LeasedJob(
                id=job_id,
                queue=queue,
                task_name=name,
                args=args,
                kwargs=kwargs,
                partition_key=key,
                weight=weight,
                priority=priority,
                token=token,
                delivery_count=deliveries,
                timeouts=int(timeouts or 0),
                enqueued_at=from_microseconds(created),
                lease_expires_at=expires_at,
                parent_id=parent,
                msg_id=msg_id and given_msg_id(msg_id, task.decode()),
                ready_at=from_microseconds(ready_at) if ready_at else None,
                metadata=body.get("metadata"),
                options=body.get("options"),
                earlier_attempts=read_attempts(attempts),
            )
        )
    return jobs, failures


def _fit_column(name: str, max_length: int) -> str:
    return name.replace("\x00", "\N{REPLACEMENT CHARACTER}")[:max_length]


def tick_time(tick: float) -> int:
    """Convert the tick of a ready job's position to Unix microseconds."""
    return _EPOCH + 10 * int(tick)


def read_meta(meta: str) -> tuple[str, int, int, int, int]:
    """Parse ``meta`` into partition key, weight, priority, and enqueue and ready microseconds."""
    head, _, key = meta.partition(":")
    weight, _, rest = head.partition(",")
    if not rest:  # Written by vtrr-queue 0.2.
        return key, int(weight), 0, 0, 0
    position, _, own = rest.partition(",")
    ready_at = tick_time(int(position[_PRIORITY_DIGITS:], 16))
    created = int(own.partition(",")[0]) if own else ready_at
    return key, int(weight), 100 - int(position[:_PRIORITY_DIGITS], 16), created, ready_at


def read_details(details: str) -> tuple[int, str | None, str | None]:
    """Return the delivery count, parent_id and msg_id, or defaults if the record is corrupt."""
    if not details:
        return 0, None, None
    try:
        deliveries, _, parent, msg_id = details.split(" ", 3)
        return int(deliveries), parent or None, msg_id or None
    except ValueError:
        return 0, None, None


def decode_entry(fields: Sequence[Any] | Mapping[Any, Any]) -> EndedJob:
    """Decode the Redis stream entry of a finished job that is waiting to enter the history."""
    if isinstance(fields, Mapping):
        entry = {text(name): text(value) for name, value in fields.items()}
    else:
        values = list(map(text, fields))
        entry = dict(zip(values[::2], values[1::2], strict=True))
    job_id, task, meta, info, runtime, ended, details, timeouts = entry["job"].split(_FIELD)
    task_name, payload = split_task(task)
    key, weight, priority, created, ready_at = read_meta(meta)
    deliveries, parent, msg_id = read_details(details)
    claimed, _, worker = info.split(" ", 2)
    job = EndedJob(
        # vtrr-queue doesn't validate these, and an invalid value must not block the outbox.
        id=_fit_column(job_id, MAX_ID_LENGTH),
        partition_key=_fit_column(key, MAX_PARTITION_KEY_LENGTH),
        task_name=_fit_column(task_name, MAX_TASK_NAME_LENGTH),
        payload=payload,
        weight=weight,
        precedence=-priority,
        delivery_count=deliveries,
        timeouts=int(timeouts or 0),
        msg_id=msg_id,
        parent_id=parent,
        claimed_by=worker,
        # Timestamps in a bulk enqueue can be slightly in the future, to keep them unique.
        created_at=min(created or int(claimed), int(claimed)),
        scheduled_at=min(ready_at or int(claimed), int(claimed)),
        claimed_at=int(claimed),
        ended_at=int(ended),
        runtime=float(runtime),
        attempts=entry.get("attempts") or None,
        result=entry.get("result"),
    )
    kind = entry.get("kind")
    if kind == "timeout":
        job.failure = timeout_failure(job.timeouts, worker)
    elif kind is not None:
        job.failure = Failure(entry["reason"], entry["error_class"], entry["traceback"])
    return job


class Match(NamedTuple):
    """An existing job with the id or msg_id of the job at ``position`` in a script's arguments.

    If it is waiting or running (``live``), ``value`` is the JSON of its task name and arguments.
    Otherwise it is when the job was added to the Redis stream of finished jobs, in seconds.
    """

    position: int
    live: bool
    job_id: str
    partition_key: str
    value: str

    def checked_id(self, job: NewJob) -> str:
        """Return the live job's id. Raise DuplicateJobError if ``job`` differs from that job."""
        name, payload = split_task(self.value)
        if not (job.given_id and self.job_id == job.id):
            return checked_match(job, self.job_id, name)
        if payload != job.payload and load_payload(payload) == load_payload(job.payload):
            payload = job.payload
        check_same_job(job, self.partition_key, name, payload)
        return self.job_id


def decode_matches(reply: Iterable[Any]) -> list[Match]:
    """Decode the reply of ``find_jobs.lua``, or the conflicts that an enqueue returned."""
    return [Match(int(row[0]), text(row[1]) == "live", *map(text, row[2:])) for row in reply]
