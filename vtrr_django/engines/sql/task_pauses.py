"""Store a queue's paused tasks, and set their jobs aside. ``Engine`` has the details."""

from __future__ import annotations

from collections.abc import Sequence

from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.domain.job.task_pauses import SET_ASIDE_SECONDS, TaskPauses, decode_pauses
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.shared.lookups import Lookup, update_all
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.models.tables import JOB, QUEUE, READY, SCHEDULED

OFFSET = SET_ASIDE_SECONDS * SECOND

_IS_READY = f" AND state + 0 = {READY}"
_IS_SET_ASIDE = f" AND state + 0 = {SCHEDULED} AND scheduled_at + 0 >= {OFFSET}"


def read(cursor: Cursor, queue: str, lock: str = "") -> TaskPauses:
    """Return the paused tasks. ``lock`` is a locking clause for the queue's row."""
    rows = cursor.rows(f"SELECT task_pauses FROM {QUEUE} WHERE queue = %s{lock}", [queue])
    return decode_pauses(rows[0][0] if rows else None)


def replace(cursor: Cursor, queue: str, old: TaskPauses, new: TaskPauses) -> bool:
    """Save the paused tasks, or return False if another process has changed them from ``old``."""
    current_period(cursor, queue)  # This creates the row.
    if read(cursor, queue, cursor.dialect.lock_wait) != old:
        return False
    sql = f"UPDATE {QUEUE} SET task_pauses = %s WHERE queue = %s"
    cursor.run(sql, [new.encode() or None, queue])
    return True


def set_aside(cursor: Cursor, queue: str, ids: Sequence[str], pauses: TaskPauses) -> dict[str, str]:
    """Set ready jobs aside, and return their partition keys by id.

    Others lock jobs before the queue. This cannot deadlock with them, as it waits for no job.
    """
    if read(cursor, queue, cursor.dialect.lock_wait) != pauses:
        return {}
    jobs = Lookup(JOB, "id", "seq, id, partition_key", _IS_READY, lock=cursor.dialect.lock_skip)
    move = f"state = {SCHEDULED}, scheduled_at = scheduled_at + {OFFSET}, lease_expires_at = NULL"
    return _update(cursor, move, jobs.rows(cursor, queue, ids))


def restore(cursor: Cursor, queue: str, ids: Sequence[str]) -> dict[str, str]:
    """Return jobs to their places, and return their partition keys by id."""
    jobs = Lookup(JOB, "id", "seq, id, partition_key", _IS_SET_ASIDE, lock=cursor.dialect.lock_wait)
    move = f"state = {READY}, scheduled_at = scheduled_at - {OFFSET}"
    return _update(cursor, move, jobs.rows(cursor, queue, ids))


def _update(cursor: Cursor, assignments: str, rows: Sequence[Row]) -> dict[str, str]:
    update_all(cursor, assignments, [], [seq for seq, _, _ in rows])
    return {job_id: key for _, job_id, key in rows}
