"""Make due jobs ready, without letting one tenant's due jobs delay another's.

Jobs are promoted in the order in which they became due. If there are too many for one call, the
batch is divided between all partitions that have due jobs. Promoted jobs go to the end of their
partition's backlog, one microsecond apart so that they keep their order.
"""

from __future__ import annotations

from vtrr_django.engines.sql.cursor import Cursor, Row
from vtrr_django.engines.sql.heads import HeadScan, first_jobs
from vtrr_django.engines.sql.lookups import update_all, update_each
from vtrr_django.engines.sql.models import JOB, READY, SCHEDULED

_COLUMNS = "scheduled_at, seq, partition_key, precedence"


class Promoter:
    """Promotes one queue's due jobs inside the caller's transaction."""

    def __init__(self, name: str) -> None:
        self._name = name
        self._scan = HeadScan(name, SCHEDULED)

    def promote(self, cursor: Cursor, limit: int) -> set[str]:
        """Make about ``limit`` due jobs ready, and return their partitions."""
        now = cursor.now()
        rows = self._by_time(cursor, now, f"LIMIT {limit + 1:d}{cursor.dialect.lock_skip}")
        if len(rows) > limit:
            rows = self._by_partition(cursor, now, rows, limit)
        seqs = [seq for _, seq, _, _ in sorted(rows)]
        assignments = f"state = {READY}, scheduled_at = %s"
        if cursor.dialect.serial:
            update_each(cursor, assignments, [(now + index, seq) for index, seq in enumerate(seqs)])
        else:  # One statement for each job would take a round trip.
            offsets = " ".join(f"WHEN {seq:d} THEN {index}" for index, seq in enumerate(seqs))
            update_all(cursor, f"{assignments} + CASE seq {offsets} END", [now], seqs)
        return {key for _, _, key, _ in rows}

    def _by_time(self, cursor: Cursor, now: int, tail: str) -> list[Row]:
        # Ordering by seq too would make PostgreSQL sort all jobs that are due at the same time.
        return cursor.rows(
            f"SELECT {_COLUMNS} FROM {JOB}{cursor.dialect.using('vtrr_job_due')} "
            f"WHERE queue = %s AND state = {SCHEDULED} AND scheduled_at <= %s "
            f"ORDER BY scheduled_at {tail}",
            [self._name, now],
        )

    def _by_partition(self, cursor: Cursor, now: int, oldest: list[Row], limit: int) -> list[Row]:
        """Lock an equal number of due jobs for each partition and priority."""
        # The scan may need several calls to reach a job that has just become due.
        newest = self._by_time(cursor, now, f"DESC LIMIT {limit // 4:d}")
        groups = {(key, precedence) for _, _, key, precedence in (*oldest, *newest)}
        groups |= {head[:2] for head in self._scan.next(cursor) if head.scheduled_at <= now}
        rows: list[Row] = []
        for precedence in {precedence for _, precedence in groups}:
            rows += first_jobs(
                cursor,
                _COLUMNS,
                [self._name],
                [key for key, its in groups if its == precedence],
                max(1, limit // len(groups)),
                where=f"state = {SCHEDULED} AND {cursor.dialect.equals('precedence', precedence)}",
                lock=cursor.dialect.lock_skip,
            )
        return [row for row in rows if row[0] <= now]
