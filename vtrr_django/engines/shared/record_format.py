"""Convert between jobs and the rows of ``JobRecord``."""

from __future__ import annotations

import json
from collections.abc import Mapping
from datetime import datetime
from typing import Any, Final, NamedTuple

from vtrr_django.db.fields import from_microseconds
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.receipts import RecordName, name_of
from vtrr_django.domain.job.unique_keys import PREFIX
from vtrr_django.domain.payloads.payload import load_payload
from vtrr_django.exceptions import DataRejected, ValidationError
from vtrr_django.models.records import CONFIRMED, LEFT, UNCONFIRMED

COLUMNS: Final = (
    *("id", "token", "msg_id", "partition_key", "task_name", "size", "details", "payload"),
)

_DETAILS: Final[Mapping[str, Any]] = {
    "weight": int,
    "priority": int,
    "delay": float,
    "due_at": datetime.fromisoformat,
    "msg_id": str,
    "parent_id": str,
    "given_id": bool,
    "delivery_count": int,
    "enqueued_at": datetime.fromisoformat,
}
"""The fields of ``NewJob`` that are saved as JSON unless they have their defaults."""

_DEFAULTS: Final = [(name, NewJob._field_defaults[name]) for name in _DETAILS if name != "msg_id"]


def repeat_key(job_id: str) -> str:
    """Return the ``msg_id`` column of a further request for a unique job.

    A search for the job's own key thereby never reads those.
    """
    return f"{PREFIX}repeats/{job_id}"


class Record(NamedTuple):
    """A job with its receipt. ``id`` is what its enqueue has returned.

    ``batch`` describes the rows to add for it if its batches are in another database.
    """

    id: str
    job: NewJob
    batch: Mapping[str, Any] | None = None

    @property
    def name(self) -> RecordName:
        return name_of(self.job)

    @property
    def token(self) -> str:
        return self.name.token

    @property
    def is_original(self) -> bool:
        """Whether it is a job of its own, and not just another request for a unique job."""
        return self.id == self.job.id

    def dump(self) -> tuple[object, ...]:
        """Return the values of ``COLUMNS``."""
        job, msg_id = self.job, self.job.msg_id
        details = {name: value for name, old in _DEFAULTS if (value := getattr(job, name)) != old}
        if not self.is_original:
            details["msg_id"], msg_id = msg_id, repeat_key(self.id)
        if self.batch is not None:
            details["batch"] = self.batch
        text = json.dumps(details, default=datetime.isoformat) if details else "{}"
        owner = job.partition_key, job.task_name
        return *self.name, msg_id, *owner, len(job.payload), text, job.payload


class Row(NamedTuple):
    """A row as it was read. ``created_at`` is in microseconds."""

    seq: int
    id: str
    token: str
    msg_id: str | None
    partition_key: str
    task_name: str
    store: str
    stage: int
    sender: int
    created_at: int
    details: str
    payload: str

    @property
    def name(self) -> RecordName:
        return RecordName(self.id, self.token)

    @property
    def is_confirmed(self) -> bool:
        return self.stage == CONFIRMED

    @property
    def was_left(self) -> bool:
        """Whether its push has failed, and it has not been sent since."""
        return (self.stage, self.sender) == (UNCONFIRMED, LEFT)

    def is_for(self, address: str | None) -> bool:
        """Return whether its job belongs in a store. One that was left can go to any."""
        return self.was_left or self.store == address

    @property
    def returned_id(self) -> str:
        """The id that its enqueue has returned."""
        start, msg_id = repeat_key(""), self.msg_id or ""
        return msg_id.removeprefix(start) if msg_id.startswith(start) else self.id

    def bare_job(self) -> NewJob:
        """Return the job without its details, which may be corrupt."""
        job = NewJob(self.id, self.task_name, self.payload, self.partition_key, msg_id=self.msg_id)
        return job._replace(receipt=self.token, enqueued_at=from_microseconds(self.created_at))

    def details_without_delay(self) -> str | None:
        """Return the new value of that column, or None if the job has no delay."""
        details = json.loads(self.details)
        rest = {name: value for name, value in details.items() if name not in ("delay", "due_at")}
        return None if rest == details else json.dumps(rest)

    def load(self) -> Record:
        """Return the row's job, or raise DataRejected if the row is corrupt."""
        try:
            load_payload(self.payload)
            details = {**json.loads(self.details)}
            batch = details.pop("batch", None)
            fields = {name: _DETAILS[name](value) for name, value in details.items()}
        except (ValueError, TypeError, KeyError, ValidationError) as error:
            problem = f"Its record in the database is corrupt ({type(error).__name__})."
            raise DataRejected(problem) from error
        return Record(self.returned_id, self.bare_job()._replace(**fields), batch)
