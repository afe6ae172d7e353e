"""Build and insert the rows with which new jobs request their locks."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import Any, NamedTuple

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.fields import to_microseconds
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo, LeasedJob, NewJob
from vtrr_django.domain.job.locks import Lock, Stage, permit_name, stored_lock
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.models.tables import LOCK


class NewRequest(NamedTuple):
    """The columns of a new row. If ``due_at`` is None, it is ``delay`` microseconds from now."""

    id: str
    partition_key: str
    digest: str
    lock_limit: int
    ordered: bool
    priority: int
    stage: int = int(Stage.WAITING)
    permit: str | None = None
    due_at: int | None = 0
    delay: int = 0

    @classmethod
    def of(cls, job: NewJob | LeasedJob | JobInfo, lock: Lock) -> NewRequest:
        key = job.partition_key
        return cls(job.id, key, lock.digest(key), lock.limit, lock.ordered, job.priority)

    def as_first_holder(self) -> NewRequest:
        """Return this request with the permit that a lock without holders would grant."""
        return self._replace(stage=int(Stage.HOLDING), permit=permit_name(self.digest, 0))


def hold(jobs: Sequence[NewJob], seconds: float) -> tuple[list[NewJob], dict[str, NewRequest]]:
    """Delay the jobs that have a lock but no delay. Return all jobs, and their requests by id."""
    now, stored = datetime.now(UTC), list(jobs)
    requests: dict[str, NewRequest] = {}
    for index, job in enumerate(jobs):
        if (lock := stored_lock(job.payload)) is None:
            continue
        request = NewRequest.of(job, lock)
        if job.delay or (job.due_at and job.due_at > now):
            request = request._replace(
                stage=int(Stage.DELAYED),
                due_at=None if job.due_at is None else to_microseconds(job.due_at),
                delay=round((job.delay or 0) * SECOND),
            )
        else:
            stored[index] = job._replace(delay=seconds, due_at=None)
        requests.setdefault(job.id, request)
    return stored, requests


def is_requested(cursor: Cursor, digest: str) -> bool:
    """Return whether a lock has any request, without locking it."""
    table = LOCK + cursor.dialect.hint("vtrr_lock_order")
    return bool(cursor.rows(f"SELECT 1 FROM {table} WHERE digest = %s LIMIT 1", [digest]))


def insert(cursor: Cursor, queue: str, store: str | None, requests: Sequence[NewRequest]) -> None:
    """Insert the requests of a queue's jobs, in order."""
    clock, now = cursor.dialect.clock, cursor.dialect.clock_params()
    columns = ["queue", "store", *NewRequest._fields[:-2]]
    sql = f"INSERT INTO {LOCK} ({', '.join(columns)}, due_at, changed_at, token) VALUES "
    row = f"({'%s, ' * len(columns)}COALESCE(%s, %s + {clock}), {clock}, '')"
    rows: list[list[Any]] = [[queue, store, *request, *now, *now] for request in requests]
    if cursor.dialect.serial:
        cursor.run_each(sql + row, rows)
        return
    for chunk in chunked(rows, MAX_KEYS):
        cursor.run(sql + ", ".join([row] * len(chunk)), [value for one in chunk for value in one])
