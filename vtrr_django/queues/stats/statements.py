"""The SQL statements that save statistics."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta
from typing import Any, Final

from vtrr_django.db.cursor import Cursor, placeholders
from vtrr_django.domain.chunks import chunked
from vtrr_django.models import (
    FailedAttempt,
    PartitionSample,
    QueueSample,
    QueueTotals,
    TaskSample,
    TaskTotals,
    WorkerSighting,
)

TOTALS: Final = QueueTotals._meta.db_table
MINUTES: Final = QueueSample._meta.db_table
TENANTS: Final = PartitionSample._meta.db_table
TASKS: Final = TaskSample._meta.db_table
TASK_TOTALS: Final = TaskTotals._meta.db_table
WORKERS: Final = WorkerSighting._meta.db_table
ATTEMPTS: Final = FailedAttempt._meta.db_table

MICROSECOND: Final = timedelta(microseconds=1)

_MAX_ROWS = 500


@dataclass(frozen=True, kw_only=True, slots=True)
class Upsert:
    """An INSERT that updates the existing row if ``key`` conflicts.

    ``added`` columns are incremented, ``replaced`` ones are overwritten, ``kept`` ones are
    overwritten unless the new value is NULL, and ``fixed`` ones are only set in new rows. Django's
    ``bulk_create(update_conflicts=True)`` can only overwrite.
    """

    table: str
    key: tuple[str, ...]
    added: tuple[str, ...] = ()
    replaced: tuple[str, ...] = ()
    kept: tuple[str, ...] = ()
    fixed: tuple[str, ...] = ()

    def run(self, cursor: Cursor, rows: Sequence[Sequence[Any]]) -> None:
        """Upsert rows with distinct keys. Their values follow the order of the attributes."""
        if not rows or (len(rows) == 1 and self._update(cursor, rows[0])):
            return
        if cursor.dialect.clock_is_parameter:
            # SQLite prepares the statement once and steps it for each row.
            cursor.run_each(self._sql(cursor, 1), rows)
            return
        for chunk in chunked(rows, _MAX_ROWS):
            cursor.run(self._sql(cursor, len(chunk)), [value for row in chunk for value in row])

    def _update(self, cursor: Cursor, row: Sequence[Any]) -> bool:
        """Try a plain UPDATE, which avoids InnoDB's gap locks."""
        changes = [
            *(f"{column} = {column} + %s" for column in self.added),
            *(f"{column} = %s" for column in self.replaced),
            *(f"{column} = COALESCE(%s, {column})" for column in self.kept),
        ]
        condition = " AND ".join(f"{column} = %s" for column in self.key)
        first, end = len(self.key), len(self.key) + len(changes)
        sql = f"UPDATE {self.table} SET {', '.join(changes)} WHERE {condition}"
        return bool(cursor.run(sql, [*row[first:end], *row[:first]]))

    def _sql(self, cursor: Cursor, rows: int) -> str:
        incoming = cursor.dialect.incoming.format
        changes = [
            *(f"{name} = {self.table}.{name} + {incoming(column=name)}" for name in self.added),
            *(f"{name} = {incoming(column=name)}" for name in self.replaced),
            *(
                f"{name} = COALESCE({incoming(column=name)}, {self.table}.{name})"
                for name in self.kept
            ),
        ]
        columns = (*self.key, *self.added, *self.replaced, *self.kept, *self.fixed)
        return (
            f"INSERT INTO {self.table} ({', '.join(columns)}) VALUES "
            + ", ".join([placeholders(columns)] * rows)
            + cursor.dialect.on_conflict.format(key=", ".join(self.key))
            + ", ".join(changes)
        )


ADD_MINUTE: Final = Upsert(
    table=MINUTES,
    key=("queue", "at"),
    added=("leases", "completed", "failed", "reclaimed"),
    fixed=("waiting",),
)

SAMPLE_MINUTE: Final = Upsert(
    table=MINUTES,
    key=("queue", "at"),
    replaced=("ready", "scheduled", "leased", "oldest_wait", "waiting"),
    fixed=("leases", "completed", "failed", "reclaimed"),
)

ADD_TENANTS: Final = Upsert(
    table=TENANTS,
    key=("queue", "at", "partition_key"),
    added=("leases", "completed", "failed", "retried", "worker_seconds"),
    replaced=("waits", "finishes"),
)

ADD_TASKS: Final = Upsert(
    table=TASKS,
    key=("queue", "at", "task_name"),
    added=("completed", "failed", "retried"),
    replaced=("runs",),
)

ADD_TASK_TOTALS: Final = Upsert(
    table=TASK_TOTALS,
    key=("queue", "task_name"),
    added=("completed", "failed", "retried"),
    replaced=("runs", "at"),
)

SAVE_WORKERS: Final = Upsert(
    table=WORKERS,
    key=("queue", "worker_id"),
    added=("jobs",),
    replaced=("seen_at", "holding"),
    kept=("leased_at",),
    fixed=("started_at",),
)

ADD_ATTEMPT: Final = (
    f"INSERT INTO {ATTEMPTS} (queue, job_id, at, worker_id, error_class, reason) "
    "VALUES (%s, %s, %s, %s, %s, %s)"
)
