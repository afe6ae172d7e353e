"""Make due jobs ready, without letting one tenant's due jobs delay another's.

Jobs are promoted in the order in which they became due. If there are too many for one call, the
chunk is divided between all partitions that have due jobs. Promoted jobs go to the end of their
partition's backlog, one microsecond apart so that they keep their order.
"""

from __future__ import annotations

from typing import NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.engines.shared.lookups import list_seqs, select_jobs, update_all, update_each
from vtrr_django.engines.sql.heads import HeadScan, first_jobs
from vtrr_django.models.tables import JOB, READY, SCHEDULED


class _DueJob(NamedTuple):
    scheduled_at: int
    seq: int
    partition_key: str
    precedence: int

    @property
    def group(self) -> tuple[str, int]:
        """The partition and priority within which jobs must keep their order."""
        return self.partition_key, self.precedence


_COLUMNS = ", ".join(_DueJob._fields)


class Promoter:
    """Promotes one queue's due jobs inside the caller's transaction."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._scan = HeadScan(name, SCHEDULED)

    def promote(self, cursor: Cursor, limit: int) -> set[str]:
        """Make about ``limit`` due jobs ready, and return their partitions."""
        now = cursor.now()
        jobs = self._by_time(cursor, now, "ASC", limit + 1)
        if len(jobs) > limit:
            jobs = self._by_partition(cursor, now, jobs, limit)
        jobs.sort()
        ready = f"state = {READY}, scheduled_at = "
        if cursor.dialect.serial:
            update_each(cursor, f"{ready}%s", [(now + i, job.seq) for i, job in enumerate(jobs)])
        elif jobs := _lock_in_order(cursor, jobs, now):
            # The clock is read again, because another worker may have promoted earlier jobs since.
            offsets = " ".join(f"WHEN {job.seq:d} THEN {i}" for i, job in enumerate(jobs))
            assignments = f"{ready}{cursor.dialect.clock} + CASE seq {offsets} END"
            update_all(cursor, assignments, [], [job.seq for job in jobs])
        return {job.partition_key for job in jobs}

    def _by_time(self, cursor: Cursor, now: int, direction: str, limit: int) -> list[_DueJob]:
        # Ordering by seq too would make PostgreSQL sort all jobs that are due at the same time.
        rows = cursor.rows(
            f"SELECT {_COLUMNS} FROM {JOB}{cursor.dialect.using('vtrr_job_due')} "
            f"WHERE queue = %s AND state = {SCHEDULED} AND scheduled_at <= %s "
            f"ORDER BY scheduled_at {direction} LIMIT {limit:d}",
            [self._name, now],
        )
        return list(map(_DueJob._make, rows))

    def _by_partition(
        self, cursor: Cursor, now: int, oldest: list[_DueJob], limit: int
    ) -> list[_DueJob]:
        """Choose an equal number of due jobs for each partition and priority."""
        # The scan may need several calls to reach a job that has just become due.
        newest = self._by_time(cursor, now, "DESC", limit // 4)
        groups = {job.group for job in (*oldest, *newest)}
        heads = self._scan.next(cursor)
        groups |= {(key, precedence) for key, precedence, due in heads if due <= now}
        count = max(1, limit // len(groups))
        jobs: list[_DueJob] = []
        for precedence in {precedence for _, precedence in groups}:
            keys = [key for key, its in groups if its == precedence]
            where = f"state = {SCHEDULED} AND {cursor.dialect.equals('precedence', precedence)}"
            rows = first_jobs(cursor, _COLUMNS, [self._name], keys, count, where=where)
            jobs += map(_DueJob._make, rows)
        return [job for job in jobs if job.scheduled_at <= now]


def _lock_in_order(cursor: Cursor, jobs: list[_DueJob], now: int) -> list[_DueJob]:
    """Lock the jobs that are still due. Skip any that follow one locked by another worker."""
    if not jobs:
        return []
    due = f" AND state + 0 = {SCHEDULED} AND scheduled_at + 0 <= {now:d}"
    select = select_jobs(cursor.dialect, "seq", list_seqs(job.seq for job in jobs), due)
    locked = {seq for (seq,) in cursor.rows(select + cursor.dialect.lock_skip)}
    taken, ours = set(), []
    for job in jobs:
        if job.seq not in locked:
            taken.add(job.group)
        elif job.group not in taken:
            ours.append(job)
    return ours
