"""Find a job in any state. One query reads all tables, so it cannot miss a job that is moving."""

from __future__ import annotations

from collections.abc import Collection
from datetime import UTC, datetime
from itertools import islice
from typing import Any

from django.conf import settings
from django.utils import timezone

from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.attempts import read_attempts
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.job.status import STORED_FIELDS, JobStatus
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.models.tables import COMPLETED, FAILED, JOB, LEASED, QUEUE, RESULT

_ENDED = f"{STORED_FIELDS} priority worker_id created_at claimed_at"
COLUMNS = {
    JOB: f"{STORED_FIELDS} precedence claimed_by created_at claimed_at state attempts".split(),
    RESULT: f"{_ENDED} completed_at result attempts".split(),
    COMPLETED: f"{_ENDED} completed_at".split(),
    FAILED: f"{_ENDED} failed_at reason error_class traceback attempts".split(),
}
_SELECT = ", ".join(f"{table}.{name}" for table, names in COLUMNS.items() for name in names)


def find_job(store: Store, queue: str, job_id: str, result_ttl: float | None) -> JobStatus | None:
    """Return the live job with this id, or else its latest finished run."""
    dialect = store.dialect
    sql = f"SELECT {dialect.clock}, {_SELECT} FROM (SELECT 1 AS one) start"
    params: list[object] = [*dialect.clock_params()]
    for table, names in COLUMNS.items():
        select, more = Lookup(table, "id", ", ".join(names)).statement(dialect, queue, [job_id])
        sql += f" LEFT JOIN ({select}) {table} ON 1 = 1"
        params += more
    [row] = store.read(sql, params)
    values = iter(row)
    now = from_microseconds(int(next(values)))
    runs = []
    for table, names in COLUMNS.items():
        fields = dict(zip(names, islice(values, len(names)), strict=True))
        if fields["task_name"] is None:
            continue
        fields |= {"id": job_id, "queue": queue}
        if table == JOB:
            return _live(fields)
        job = finished_status(store, fields)
        if not (job.has_result and is_expired(job.finished_at, now, result_ttl)):
            runs.append(job)
    # If a run has both a result and a history row, max() returns the first.
    return max(runs, key=lambda job: job.finished_at or now, default=None)


def find_finished(store: Store, table: str, queue: str, ids: Collection[str]) -> list[JobStatus]:
    """Return the jobs with these ids from a table of completed jobs, failed jobs or results."""
    names = ["id", "queue", *COLUMNS[table]]
    lookup = Lookup(table, "id", ", ".join(names))
    rows = store.call(lambda cursor: lookup.rows(cursor, queue, ids))
    return [finished_status(store, dict(zip(names, row, strict=True))) for row in rows]


def is_expired(finished_at: datetime | None, now: datetime, result_ttl: float | None) -> bool:
    """Return whether a result is older than ``RESULT_TTL``. It may not have been pruned yet."""
    if finished_at is None or result_ttl is None:
        return False
    return (now - finished_at).total_seconds() >= result_ttl


def used_queues(store: Store) -> list[str]:
    """Return the queues that have run jobs, whether or not they are still configured."""
    return [name for (name,) in store.read(f"SELECT queue FROM {QUEUE}")]


def _live(fields: dict[str, Any]) -> JobStatus:
    claimed_at = fields.pop("claimed_at")
    return JobStatus(
        status="running" if fields.pop("state") == LEASED else "waiting",
        earlier_attempts=read_attempts(fields.pop("attempts")),
        priority=-fields.pop("precedence"),
        msg_id=given_msg_id(fields.pop("msg_id"), fields["payload"]),
        worker_id=fields.pop("claimed_by"),
        enqueued_at=from_microseconds(fields.pop("created_at")),
        started_at=None if claimed_at is None else from_microseconds(claimed_at),
        **fields,
    )


def finished_status(store: Store, fields: dict[str, Any]) -> JobStatus:
    """Build a JobStatus from a history row's ``COLUMNS``, ``id`` and ``queue``."""
    # Raw queries return naive values, in the time zone that Django stored them in.
    zone = store.connection.timezone if settings.USE_TZ else timezone.get_default_timezone()

    def pop_time(name: str) -> datetime | None:
        value: datetime | None = fields.pop(name)
        return None if value is None else value.replace(tzinfo=value.tzinfo or zone).astimezone(UTC)

    failed = "failed_at" in fields
    return JobStatus(
        status="failed" if failed else "completed",
        msg_id=given_msg_id(fields.pop("msg_id"), fields["payload"]),
        enqueued_at=pop_time("created_at"),
        started_at=pop_time("claimed_at"),
        finished_at=pop_time("failed_at" if failed else "completed_at"),
        result_json=fields.pop("result", None),
        earlier_attempts=read_attempts(fields.pop("attempts", None)),
        **fields,
    )
