"""Delete old statistics, and cap the number of workers and failed attempts."""

from __future__ import annotations

from datetime import timedelta
from typing import Final

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.domain.chunks import chunked
from vtrr_django.queues.stats.counts import MAX_WORKERS
from vtrr_django.queues.stats.statements import (
    ATTEMPTS,
    MICROSECOND,
    MINUTES,
    TASK_TOTALS,
    TASKS,
    TENANTS,
    WORKERS,
)

RETENTION: Final = timedelta(hours=24)
"""The retention of per-minute samples and of workers."""

TENANT_RETENTION: Final = timedelta(hours=2)

TASK_TOTALS_RETENTION: Final = timedelta(days=40)
"""After this long without a job, a task makes room for another. Monthly tasks keep their rows."""

ATTEMPT_RETENTION: Final = timedelta(days=7)

MAX_ATTEMPTS: Final = 10_000

_MAX_ROWS = 5000


def trim(cursor: Cursor, queue: str) -> None:
    """Delete a limited number of expired rows. This runs once a minute."""
    now = cursor.now()
    for table, column, retention in (
        (MINUTES, "at", RETENTION),
        (TENANTS, "at", TENANT_RETENTION),
        (TASKS, "at", TENANT_RETENTION),
        (TASK_TOTALS, "at", TASK_TOTALS_RETENTION),
        (WORKERS, "seen_at", RETENTION),
        (ATTEMPTS, "at", ATTEMPT_RETENTION),
    ):
        _delete_before(cursor, queue, table, column, now - retention // MICROSECOND)
    _keep_newest(cursor, queue, WORKERS, "seen_at", MAX_WORKERS)
    _keep_newest(cursor, queue, ATTEMPTS, "at", MAX_ATTEMPTS)


def _keep_newest(cursor: Cursor, queue: str, table: str, column: str, limit: int) -> None:
    newest_first = f"SELECT {column} FROM {table} WHERE queue = %s ORDER BY {column} DESC"
    for (cutoff,) in cursor.rows(f"{newest_first} LIMIT 1 OFFSET %s", [queue, limit]):
        # Delete them all, because mass failures can add more than one chunk per minute.
        while _delete_before(cursor, queue, table, column, cutoff) == _MAX_ROWS:
            pass


def _delete_before(cursor: Cursor, queue: str, table: str, column: str, cutoff: int) -> int:
    # Select first, because a range DELETE can block on neighboring rows.
    rows = cursor.rows(
        f"SELECT id FROM {table} WHERE queue = %s AND {column} < %s LIMIT %s",
        [queue, cutoff, _MAX_ROWS],
    )
    for ids in chunked([row[0] for row in rows], MAX_KEYS):
        cursor.delete(table, "id", ids, f" AND {column} < {cutoff}")
    return len(rows)
