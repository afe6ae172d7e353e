"""Read and change rows through one index each, so that the size of a backlog doesn't matter."""

from __future__ import annotations

import json
from collections.abc import Collection, Iterable, Sequence
from typing import Any, NamedTuple

from vtrr_django.db.cursor import Cursor, Row, placeholders
from vtrr_django.db.dialect import Dialect
from vtrr_django.domain.chunks import chunked
from vtrr_django.models.batches import MEMBER
from vtrr_django.models.tables import (
    COMPLETED,
    FAILED,
    JOB,
    KEY,
    LOCK,
    PARTITION,
    RECORD,
    RESULT,
)

_MAX_VALUES = 500
_MAX_UNION_PARTS = 100

_INDEXES = {
    (JOB, "id"): "vtrr_job_id",
    (JOB, "msg_id"): "vtrr_job_msg_id",
    (JOB, "partition_key"): "vtrr_job_line",
    (COMPLETED, "id"): "vtrr_completed_id",
    (COMPLETED, "msg_id"): "vtrr_completed_msg_id",
    (COMPLETED, "partition_key"): "vtrr_completed_partition",
    (FAILED, "id"): "vtrr_failed_id",
    (FAILED, "msg_id"): "vtrr_failed_msg_id",
    (FAILED, "partition_key"): "vtrr_failed_partition",
    (RESULT, "id"): "vtrr_result_id",
    (KEY, "id"): "vtrr_key_id",
    (KEY, "msg_id"): "vtrr_key_msg_id",
    (LOCK, "id"): "vtrr_lock_job",
    (MEMBER, "job_id"): "vtrr_member_job",
    (PARTITION, "partition_key"): "vtrr_partition_key",
    (RECORD, "id"): "vtrr_record_id",
    (RECORD, "msg_id"): "vtrr_record_msg_id",
    (RECORD, "partition_key"): "vtrr_record_order",
}


class Lookup(NamedTuple):
    """A query for one queue's rows that have given values in an indexed column.

    It selects ``columns``, which with ``group`` aggregate each value's rows. ``where`` adds "AND"
    conditions without parameters. ``lock`` is a locking clause, applied in the values' order.
    """

    table: str
    column: str
    columns: str
    where: str = ""
    group: bool = False
    lock: str = ""

    def rows(
        self, cursor: Cursor, queue: str, values: Iterable[str], params: Sequence[Any] = ()
    ) -> list[Row]:
        """Return the rows for any number of values. ``params`` fills in ``columns``."""
        return [
            row
            for chunk in chunked(sorted(set(values)), _MAX_VALUES)
            for row in cursor.rows(*self.statement(cursor.dialect, queue, chunk, params))
        ]

    def statement(
        self, dialect: Dialect, queue: str, values: Sequence[str], params: Sequence[Any] = ()
    ) -> tuple[str, list[Any]]:
        if len(values) == 1:
            repeats = dialect.equals(self.column, "%s").count("%s")
            return self.one(dialect, "%s"), [*params, queue, *[values[0]] * repeats]
        if dialect.lateral:  # Before version 17, PostgreSQL can't use an ordered index for IN.
            return for_each(values, self.one(dialect, "wanted"), [*params, queue])
        condition = f"{self.column} IN {placeholders(values)}"
        return self._select(dialect, condition), [*params, queue, *values]

    def one(self, dialect: Dialect, value: str) -> str:
        """Return a subquery for the SQL expression ``value``. It takes the queue as a parameter."""
        order = f" ORDER BY {self.column}" if dialect.order_selects_index else ""
        return self._select(dialect, dialect.equals(self.column, value), order)

    def _select(self, dialect: Dialect, condition: str, order: str = "") -> str:
        group = f" GROUP BY {self.column}" if self.group else ""
        return (
            f"SELECT {self.columns} FROM {self.table}"
            f"{dialect.using(_INDEXES[self.table, self.column])} WHERE queue = %s{self.where} "
            f"AND {condition}{group}{order}{self.lock}"
        )


def rows_of_all(
    cursor: Cursor, queue: str, lookups: Sequence[tuple[Lookup, Sequence[str]]]
) -> list[Row]:
    """Return the rows of several (lookup, values) pairs. PostgreSQL needs only one statement."""
    dialect, wanted = cursor.dialect, [(lookup, values) for lookup, values in lookups if values]
    if not dialect.lateral or not wanted:
        return [row for lookup, values in wanted for row in lookup.rows(cursor, queue, values)]
    parts = [lookup.statement(dialect, queue, sorted(set(values))) for lookup, values in wanted]
    sql = " UNION ALL ".join(dialect.union_part.format(select) for select, _ in parts)
    return cursor.rows(sql, [value for _, params in parts for value in params])


def for_each(values: Sequence[str], select: str, params: Sequence[Any]) -> tuple[str, list[Any]]:
    """Return a PostgreSQL query that runs ``select`` once per value, with it as ``wanted``."""
    source = "json_array_elements_text(%s::json) listed (wanted)"
    sql = f"SELECT found.* FROM {source}, LATERAL ({select}) found"
    return sql, [json.dumps(values, ensure_ascii=False), *params]  # psycopg adapts lists slowly.


def first_values(cursor: Cursor, keys: Sequence[str], selects: Sequence[str]) -> list[Row]:
    """Return rows with a key, the time, and each query's first value for that key, or None.

    The key is each query's only parameter. In a correlated subquery, MySQL would sort all matches.
    """
    dialect = cursor.dialect
    select = f"SELECT %s, {dialect.clock}, " + ", ".join(f"({one} LIMIT 1)" for one in selects)
    if dialect.lateral and keys:
        return cursor.rows(*for_each(keys, select.replace("%s", "wanted"), []))
    rows = []
    for chunk in chunked(keys, _MAX_UNION_PARTS):
        params: list[object] = []
        for key in chunk:
            params += [key, *dialect.clock_params(), *[key] * len(selects)]
        rows += cursor.rows(" UNION ALL ".join([select] * len(chunk)), params)
    return rows


def select_jobs(dialect: Dialect, columns: str, listed: str, where: str = "") -> str:
    """Return a query for the jobs whose primary key, ``seq``, is in ``listed``, such as "1,2".

    ``where`` adds "AND" conditions. Write ``state + 0`` there, or the planner may use its index.
    """
    return select_by_seq(dialect, JOB, columns, listed, where)


def select_by_seq(dialect: Dialect, table: str, columns: str, listed: str, where: str = "") -> str:
    """Like :func:`select_jobs`, for any table with that primary key."""
    seqs = f"= ANY(ARRAY[{listed}]::bigint[])" if dialect.order_selects_index else f"IN ({listed})"
    table += dialect.using("PRIMARY")
    return f"SELECT {columns} FROM {table} WHERE seq {seqs}{where} ORDER BY seq"


def list_seqs(seqs: Iterable[int]) -> str:
    """Return integers as a comma-separated SQL list, because drivers bind many values slowly."""
    return ", ".join(f"{seq:d}" for seq in seqs)


def update_each(cursor: Cursor, assignments: str, rows: Sequence[Sequence[Any]]) -> None:
    """Update locked jobs. Each row has the parameters of ``assignments``, and then a ``seq``."""
    cursor.run_each(_update(cursor.dialect, assignments, "%s"), rows)


def update_all(
    cursor: Cursor, assignments: str, params: Sequence[Any], seqs: Collection[int], where: str = ""
) -> int:
    """Update jobs by primary key. Return how many matched, which can be fewer if not locked."""
    dialect = cursor.dialect
    if dialect.serial:  # SQLite may scan the table for a list, but never for one key.
        rows = [(*params, seq) for seq in seqs]
        return cursor.run_each(_update(dialect, assignments, "%s") + where, rows)
    return cursor.run(_update(dialect, assignments, list_seqs(seqs)) + where, params) if seqs else 0


def _update(dialect: Dialect, assignments: str, listed: str) -> str:
    where = f"seq IN ({listed})"
    if dialect.order_selects_index:
        where = _by_address(select_jobs(dialect, "ctid", listed))
    return f"UPDATE {JOB}{dialect.using('PRIMARY')} SET {assignments} WHERE {where}"


def delete_jobs(cursor: Cursor, seqs: Sequence[int]) -> None:
    """Delete jobs by primary key. The caller must have locked them."""
    dialect = cursor.dialect
    if dialect.serial:
        cursor.run_each(f"DELETE FROM {JOB} WHERE seq = %s", [(seq,) for seq in seqs])
    elif seqs and dialect.order_selects_index:
        select = select_jobs(dialect, "ctid", list_seqs(seqs))
        cursor.run(f"DELETE FROM {JOB} WHERE {_by_address(select)}")
    else:
        cursor.delete(JOB, "seq", seqs)


def delete_by_id(dialect: Dialect, queue: str, ids: Sequence[str]) -> tuple[str, list[Any]]:
    """Return a DELETE for jobs, and its parameters. It may miss a job that is being updated."""
    table, where, params = _by_id(dialect, queue, ids)
    return f"DELETE FROM {table} WHERE {where}", params


def update_by_id(
    dialect: Dialect, queue: str, job_id: str, assignments: str
) -> tuple[str, list[Any]]:
    """Return an UPDATE and the parameters of its WHERE. It may miss a job that is being updated."""
    table, where, params = _by_id(dialect, queue, [job_id])
    return f"UPDATE {table} SET {assignments} WHERE {where}", params


def _by_id(dialect: Dialect, queue: str, ids: Sequence[str]) -> tuple[str, str, list[Any]]:
    if dialect.order_selects_index:
        select, params = Lookup(JOB, "id", "ctid").statement(dialect, queue, ids)
        return JOB, _by_address(select), params
    where = f"queue = %s AND id IN {placeholders(ids)}"
    return JOB + dialect.using("vtrr_job_id"), where, [queue, *ids]


def _by_address(select: str) -> str:
    """Return a PostgreSQL condition for the rows that an ordered query finds.

    UPDATE and DELETE have no ORDER BY, so they could use any index that contains one of their
    columns. A row that another transaction updates meanwhile gets a new address, and is skipped.
    """
    return f"ctid = ANY(ARRAY({select}))"
