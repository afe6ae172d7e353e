"""Convert liteworks rows to jobs. A row that can't be imported raises ValidationError."""

from __future__ import annotations

import contextlib
import hashlib
import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any, Final, NamedTuple

from vtrr_django.contrib.liteworks.envelope import Envelope, Message, describe_keys, read_object
from vtrr_django.contrib.liteworks.source import (
    COMPLETED,
    FAILED,
    LiteworksFile,
    SourceRow,
    lossy_text,
)
from vtrr_django.contrib.liteworks.task_resolver import ResolvedTask, TaskResolver
from vtrr_django.domain import values as checks
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.payloads.payload import dump_payload
from vtrr_django.domain.values import MAX_WORKER_ID_LENGTH, check_due_at, describe, storable
from vtrr_django.exceptions import ValidationError
from vtrr_django.execution.error_text import MAX_REASON, MAX_TRACEBACK
from vtrr_django.queues.queue import Queue

_MAX_EXAMPLES: Final = 3

_DIGEST = re.compile("liteworks-[0-9a-f]{32}")

_TRACEBACK: Final = "Traceback (most recent call last)"

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)

_MAX_SECONDS = 10**11
"""The year 5138. Larger numbers are milliseconds, from 1973 on."""

_MAX_MILLISECONDS = 10**14


@dataclass(frozen=True, kw_only=True, slots=True)
class ImportOptions:
    """The options of ``vtrr_import_liteworks``. See its help for their meanings."""

    task: str | None = None
    mapping: Mapping[str, str] = field(default_factory=dict)
    envelope: Envelope = field(default_factory=Envelope)
    partition: str = ""
    partition_field: str | None = None
    source: str | None = None
    prefix_ids: bool = False
    again: bool = False


class FinishedJob(NamedTuple):
    """A failed or completed job, with all of its history columns except ``queue``."""

    id: str
    task_name: str
    columns: dict[str, Any]


class RowParser:
    """Converts the rows of one file.

    Attributes:
        without_msg_id: The number of waiting jobs whose duplicate msg_id was dropped.
        renamed: Examples of ids that were changed.
    """

    def __init__(self, queue: Queue, source: LiteworksFile, options: ImportOptions) -> None:
        self.tasks = TaskResolver(queue, options.task, options.mapping)
        self._options = options
        self._prefix = options.source or source.path.stem
        self._colliding_ids = source.colliding_ids(f"{self._prefix}-")
        self._repeated_msg_ids = source.repeated_msg_ids()
        self._max_bytes = queue.config.max_payload_bytes
        self._now = datetime.now(UTC)
        self.renamed: dict[str, str] = {}
        self.reset()

    def reset(self) -> None:
        """Prepare for another pass over the file."""
        self._seen_msg_ids: set[tuple[str, str]] = set()
        self._original_ids: dict[str, str] = {}
        self.tasks.unknown_fields.clear()
        self.without_msg_id = 0

    def waiting_job(self, row: SourceRow) -> NewJob:
        """Convert a waiting job, ignoring any claim on it."""
        if row.shares_id:
            raise ValidationError("id", f"Another row in {row.table} has the same id.")
        target, key, payload = self._parse_payload(row)
        due_at = parse_timestamp(row.value("scheduled_at"), "scheduled_at")
        job = NewJob(
            id=self._id(row),
            task_name=target.name,
            payload=payload,
            partition_key=key,
            due_at=due_at if due_at > self._now else None,
            msg_id=self._msg_id(row),
            parent_id=self._parent_id(row),
            given_id=True,
            delivery_count=_delivery_count(row),
        )
        # Reserve these last, so that an invalid row doesn't take another row's id or msg_id.
        self._reserve_id(row, job.id)
        return job._replace(msg_id=self._reserve_msg_id(key, job.msg_id))

    def finished_job(self, row: SourceRow) -> FinishedJob:
        """Convert a failed or completed job."""
        target, key, payload = self._parse_payload(row)
        time_column = "failed_at" if row.table == FAILED else "completed_at"
        finished_at = parse_timestamp(row.value(time_column), time_column)
        claimed_at = _optional_time(row, "claimed_at")
        ready_at = _optional_time(row, "scheduled_at") or claimed_at or finished_at
        worker = row.values.get("worker_id") or row.values["claimed_by"]
        converted_id = self._id(row)
        job_id = converted_id
        if row.shares_id:
            job_id = _digest(
                row.table, converted_id, row.text("payload") or "", finished_at.isoformat()
            )
        columns = {
            "id": job_id,
            "partition_key": key,
            "task_name": target.name,
            "payload": payload,
            "delivery_count": _delivery_count(row),
            "msg_id": self._msg_id(row),
            "parent_id": self._parent_id(row),
            "worker_id": storable(lossy_text(worker), MAX_WORKER_ID_LENGTH),
            "created_at": _optional_time(row, "created_at") or ready_at,
            "ready_at": ready_at,
            "claimed_at": claimed_at,
            "runtime": None
            if claimed_at is None
            else max(0.0, (finished_at - claimed_at).total_seconds()),
            time_column: finished_at,
        }
        if row.table == FAILED:
            columns |= _error_columns(lossy_text(row.values["reason"]))
        self._reserve_id(row, converted_id)
        return FinishedJob(job_id, target.name, columns)

    def _parse_payload(self, row: SourceRow) -> tuple[ResolvedTask, str, str]:
        """Return a row's task, tenant key and new payload."""
        text = row.text("payload")
        if text is None:
            raise ValidationError("payload", "Must be JSON, not NULL.")
        body = read_object(text)
        fixed_target = self.tasks.fixed_target
        message = self._options.envelope.unwrap(body, fixed_target.fields if fixed_target else ())
        # Completed jobs never run again, so their tasks don't have to exist or accept the fields.
        target = self._target(message, may_be_unknown=row.table == COMPLETED)
        payload = dump_payload([], message.data, max_bytes=self._max_bytes, path="payload")
        if row.table != COMPLETED:
            self.tasks.check(target, message.data)
        return target, self._tenant(message.data), payload

    def _tenant(self, data: dict[str, Any]) -> str:
        if self._options.partition_field is None:
            return self._options.partition
        value: Any = data
        for part in self._options.partition_field.split("."):
            value = value.get(part) if isinstance(value, dict) else None
        path = f"payload.{self._options.partition_field}"
        if type(value) not in (str, int):
            raise ValidationError(
                path,
                f"The tenant key must be a string or an integer, not {checks.describe(value)}. "
                "Use another --tenant-field, or use --tenant.",
            )
        return checks.check_partition_key(str(value), path, required=False)

    def _target(self, message: Message, *, may_be_unknown: bool) -> ResolvedTask:
        fixed_target, name = self.tasks.fixed_target, message.type_name
        if fixed_target is not None:
            if name is not None and not fixed_target.matches(name):
                raise ValidationError(
                    "payload",
                    f"The type is {checks.describe(name)}, but --task specifies "
                    f"{fixed_target.name}. Use --map TYPE=NAME instead of --task.",
                )
            return fixed_target
        if name is None:
            raise ValidationError(
                "payload",
                f"No message type was recognized. The payload has {describe_keys(message.data)}. "
                "Specify the type's key with --type-key, or one task for all jobs with --task "
                "NAME.",
            )
        try:
            return self.tasks.resolve(name)
        except ValidationError:
            if may_be_unknown:
                return ResolvedTask(checks.check_task_name(name, "payload"))
            raise

    def _id(self, row: SourceRow) -> str:
        value = row.text("id")
        if not value:
            got = "NULL" if value is None else "empty"
            raise ValidationError("id", f"Must not be {got}.")
        return self._convert_id(value)

    def _convert_id(self, value: str) -> str:
        """Return the same new id on every run. Numeric ids are only unique within one file."""
        if _is_valid_id(value) and not (self._options.prefix_ids or value.isdecimal()):
            return value
        job_id = f"{self._prefix}-{value}"
        if not _is_valid_id(job_id):
            job_id = _digest(self._prefix, value)
        if len(self.renamed) < _MAX_EXAMPLES:
            self.renamed[value] = job_id
        return job_id

    def _reserve_id(self, row: SourceRow, job_id: str) -> None:
        """Reject the row if a different liteworks id was already converted to ``job_id``."""
        if job_id not in self._colliding_ids and not _DIGEST.fullmatch(job_id):
            return
        value = row.text("id") or ""
        if self._original_ids.setdefault(job_id, value) != value:
            raise ValidationError(
                "id",
                f"Another row in this file is also imported as {checks.describe(job_id)}. Choose "
                "another prefix with --source.",
            )

    def _msg_id(self, row: SourceRow) -> str | None:
        return checks.check_msg_id(row.text("msg_id"), "msg_id")

    def _reserve_msg_id(self, partition_key: str, msg_id: str | None) -> str | None:
        """Keep only a tenant's first use of a msg_id, or its later jobs would be dropped."""
        if msg_id not in self._repeated_msg_ids:
            return msg_id
        if (partition_key, msg_id) in self._seen_msg_ids:
            self.without_msg_id += 1
            return None
        self._seen_msg_ids.add((partition_key, msg_id))
        return msg_id

    def _parent_id(self, row: SourceRow) -> str | None:
        value = row.text("parent_id")
        return self._convert_id(value) if value else None


def _delivery_count(row: SourceRow) -> int:
    value = row.value("delivery_count")
    if value is None:
        return 0
    return checks.check_integer(value, "delivery_count", 0, checks.MAX_INT32)


def _optional_time(row: SourceRow, column: str) -> datetime | None:
    return None if row.values[column] is None else parse_timestamp(row.value(column), column)


def _is_valid_id(value: str) -> bool:
    try:
        checks.check_job_id(value, "id")
    except ValidationError:
        return False
    return True


def _digest(*parts: str) -> str:
    digest = hashlib.blake2b("\0".join(parts).encode(errors="surrogatepass"), digest_size=16)
    return f"liteworks-{digest.hexdigest()}"


def _error_columns(reason: str) -> dict[str, str]:
    """Split a liteworks failure reason, which may be a traceback, into our two columns."""
    lines = reason.strip().splitlines()
    short = lines[-1] if reason.lstrip().startswith(_TRACEBACK) and lines else reason
    long = "" if len(reason) <= MAX_REASON and short == reason else reason
    return {
        "reason": storable(short, MAX_REASON),
        "traceback": storable(long, MAX_TRACEBACK),
    }


def parse_timestamp(value: object, path: str) -> datetime:
    """Return an aware datetime in the years 1970 to 2199. Text without an offset is UTC."""
    timestamp: datetime | None = None
    with contextlib.suppress(ValueError, OverflowError):
        if isinstance(value, str):
            timestamp = _from_text(value.strip())
        elif isinstance(value, (int, float)):
            timestamp = _from_number(value)
    if timestamp is None:
        raise ValidationError(
            path,
            "Must be an ISO 8601 timestamp or Unix time in seconds or milliseconds, not "
            f"{describe(value)}.",
        )
    return check_due_at(timestamp, path)


def _from_text(text: str) -> datetime | None:
    try:
        number = float(text)
    except ValueError:
        timestamp = datetime.fromisoformat(text)
        return timestamp.replace(tzinfo=UTC) if timestamp.tzinfo is None else timestamp
    return _from_number(number)


def _from_number(number: float) -> datetime | None:
    if not 0 <= number <= _MAX_MILLISECONDS:
        return None
    unit = timedelta(seconds=1) if number <= _MAX_SECONDS else timedelta(milliseconds=1)
    return _EPOCH + number * unit
