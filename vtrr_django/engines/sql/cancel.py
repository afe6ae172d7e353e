"""Delete ready and scheduled jobs for ``cancel()`` and ``purge()``."""

from __future__ import annotations

from collections.abc import Sequence

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.job.batch_status import BATCH_MARK
from vtrr_django.domain.job.locks import LOCK_MARK
from vtrr_django.engines.shared.lookups import Lookup, delete_jobs
from vtrr_django.engines.shared.members import Members
from vtrr_django.models.tables import JOB, LEASED, READY, SCHEDULED


def delete_waiting(
    cursor: Cursor,
    members: Members,
    ids: Sequence[str] | None,
    partition_key: str | None,
    limit: int,
    *,
    with_locks: list[str],
) -> dict[str, str]:
    """Delete a chunk of waiting jobs, and return their partition keys by job id.

    With ``ids``, this waits for locks so that it can't miss a job that is being promoted. Otherwise
    it takes up to ``limit`` jobs and skips locked rows, which a long transaction may hold.
    The ids of deleted jobs that may have a lock are added to ``with_locks``.
    """
    dialect, queue = cursor.dialect, members.queue
    marks = ", ".join(f"payload LIKE '%%{mark}%%'" for mark in (BATCH_MARK, LOCK_MARK))
    columns = f"seq, id, partition_key, {marks}"
    if ids is None:
        where, params = _partition_filter(partition_key)
        rows = cursor.rows(
            f"SELECT {columns} FROM {JOB}{dialect.hint('vtrr_job_line')} "
            f"WHERE queue = %s AND state IN (%s, %s){where} LIMIT %s{dialect.lock_skip}",
            [queue, SCHEDULED, READY, *params, limit],
        )
    else:
        waiting = Lookup(JOB, "id", columns, f" AND state <> {LEASED}", lock=dialect.lock_wait)
        rows = waiting.rows(cursor, queue, ids)
    delete_jobs(cursor, [seq for seq, *_ in rows])
    members.remove(cursor, [job_id for _, job_id, _, is_member, _ in rows if is_member])
    with_locks += [job_id for _, job_id, *_, has_lock in rows if has_lock]
    return {job_id: key for _, job_id, key, *_ in rows}


def has_waiting(store: Store, queue: str, partition_key: str | None) -> bool:
    """Return whether the partition, or the queue if None, has a ready or scheduled job."""
    where, params = _partition_filter(partition_key)
    sql = f"SELECT MIN(seq) FROM {JOB} WHERE queue = %s AND state = %s{where}"
    return any(
        store.read(sql, [queue, state, *params])[0][0] is not None for state in (SCHEDULED, READY)
    )


def _partition_filter(key: str | None) -> tuple[str, list[str]]:
    return ("", []) if key is None else (" AND partition_key = %s", [key])
