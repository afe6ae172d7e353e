"""Read the heads (first jobs) of partitions, with one index lookup for each partition."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from vtrr_django.db.cursor import MAX_UNION, Cursor, Row
from vtrr_django.domain.chunks import chunked
from vtrr_django.engines.shared.lookups import for_each
from vtrr_django.models.tables import JOB, JOB_ORDER, READY

SCAN_SIZE = 500
"""The heads that a scan reads at a time. A partition has one per priority, so up to 201."""


def first_jobs(
    cursor: Cursor,
    columns: str,
    params: Sequence[object],
    keys: list[str],
    count: int,
    *,
    where: str = f"state = {READY}",
) -> list[Row]:
    """Read each partition's first ``count`` jobs, and return them in no particular order.

    ``params`` has the parameters of ``columns``, and then the queue's name.
    """
    dialect = cursor.dialect
    select = (
        f"SELECT {columns} FROM {JOB}{dialect.using('vtrr_job_line')} WHERE queue = %s "
        f"AND {where} AND partition_key = {{}} ORDER BY {JOB_ORDER} LIMIT {count:d}"
    )
    if len(keys) > 1 and dialect.lateral:
        # PostgreSQL would plan each part of a UNION separately, which takes longer than running it.
        return cursor.rows(*for_each(keys, select.format("wanted"), params))
    part = dialect.union_part.format(select.format("%s"))
    rows: list[Row] = []
    for chunk in chunked(keys, MAX_UNION):
        values = [value for key in chunk for value in (*params, key)]
        rows += cursor.rows(" UNION ALL ".join([part] * len(chunk)), values)
    return rows


class Head(NamedTuple):
    """When a partition's first job of one priority is due. ``precedence`` is minus the priority."""

    partition_key: str
    precedence: int
    scheduled_at: int


class HeadScan:
    """Pages through the partitions that have jobs in one state, and restarts after the last."""

    def __init__(self, queue: str, state: int) -> None:
        self._queue, self._state = queue, state
        self._start = ""

    def next(self, cursor: Cursor) -> list[Head]:
        """Return the first job of each partition and priority, for the next page of partitions."""
        heads = sorted(map(Head._make, cursor.rows(*self._statement(cursor))))
        self._start = heads[-1].partition_key if len(heads) >= SCAN_SIZE else ""
        return heads

    def _statement(self, cursor: Cursor) -> tuple[str, list[str]]:
        if cursor.dialect.skips_equal_keys:
            # MariaDB would scan every row at each step of the recursive query below. With = instead
            # of ranges, it would sort all groups before applying the LIMIT.
            order = "queue, state, partition_key, precedence"
            sql = (
                f"SELECT partition_key, precedence, MIN(scheduled_at) FROM {JOB} "
                "FORCE INDEX FOR GROUP BY (vtrr_job_line) WHERE queue >= %s AND queue <= %s "
                f"AND state >= {self._state:d} AND state <= {self._state:d} "
                f"AND partition_key >= %s GROUP BY {order} ORDER BY {order} LIMIT {SCAN_SIZE:d}"
            )
            return sql, [self._queue, self._queue, self._start]
        where = f"WHERE queue = %s AND state = {self._state:d}"
        columns = "j.partition_key, j.precedence, j.scheduled_at"
        source = f"FROM {JOB} j{cursor.dialect.using('vtrr_job_line')} {where}"
        first = f"ORDER BY {columns} LIMIT 1"
        # With ">", SQLite would step through all jobs that are equal.
        after = "AND (j.partition_key, j.precedence) >= (heads.partition_key, heads.precedence + 1)"
        step = (
            f"LATERAL (SELECT {columns} {source} {after} {first}) j WHERE"
            if cursor.dialect.lateral
            else f"{JOB} j WHERE j.seq = (SELECT seq {source} {after} {first}) AND"
        )
        sql = f"""
            WITH RECURSIVE heads (partition_key, precedence, scheduled_at, n) AS (
                SELECT * FROM (SELECT {columns}, 1 {source} AND j.partition_key >= %s {first}) start
                UNION ALL
                SELECT {columns}, n + 1 FROM heads CROSS JOIN {step} n < {SCAN_SIZE:d}
            )
            SELECT partition_key, precedence, scheduled_at FROM heads
        """
        return sql, [self._queue, self._start, self._queue]
