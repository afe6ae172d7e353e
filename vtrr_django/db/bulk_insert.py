"""Insert many rows at once, such as finished jobs or new partitions."""

from __future__ import annotations

import json
from collections.abc import Sequence
from typing import Any, NamedTuple

from vtrr_django.db.cursor import Cursor, insert_chunks, placeholders
from vtrr_django.db.dialect import Dialect
from vtrr_django.db.limits import text_length


class Table(NamedTuple):
    """A table and its columns. A row with the same key is kept, unless ``overwrite`` is set."""

    name: str
    columns: Sequence[str]
    overwrite: bool = False
    key: str = "queue, id"


def insert_rows(cursor: Cursor, tables: Sequence[Table], rows: Sequence[Sequence[Any]]) -> int:
    """Insert each row into every table, and return how many the last one accepted.

    The last table must start with the others' columns.
    """
    if not rows:
        return 0
    inserted = 0
    for chunk in [rows] if cursor.dialect.serial else insert_chunks(rows, text_length):
        if cursor.dialect.json_rows:
            inserted += _insert_as_json(cursor, tables, chunk)
            continue
        for table in tables[:-1]:
            _insert_as_values(cursor, table, [row[: len(table.columns)] for row in chunk])
        inserted += _insert_as_values(cursor, tables[-1], chunk)
    return inserted


def _insert_as_values(cursor: Cursor, table: Table, rows: Sequence[Sequence[Any]]) -> int:
    one = placeholders(table.columns)
    if cursor.dialect.serial:
        # SQLite would cache a statement for each number of rows, which takes megabytes.
        return cursor.run_each(_statement(cursor.dialect, table, f"VALUES {one}"), rows)

    def statement(rows: Sequence[Sequence[Any]]) -> tuple[str, list[Any]]:
        sql = _statement(cursor.dialect, table, f"VALUES {', '.join([one] * len(rows))}")
        return sql, [value for row in rows for value in row]

    return cursor.insert(rows, statement)


def _insert_as_json(cursor: Cursor, tables: Sequence[Table], rows: Sequence[Sequence[Any]]) -> int:
    """Fill all tables with one statement that has one parameter."""
    *first, last = (
        _statement(cursor.dialect, table, f"SELECT {', '.join(table.columns)} FROM ended")
        for table in tables
    )
    widest = tables[-1]
    source = f"ended AS (SELECT * FROM json_populate_recordset(NULL::{widest.name}, %s::json))"
    queries = [source, *(f"insert_{number} AS ({sql})" for number, sql in enumerate(first))]
    objects = [dict(zip(widest.columns, row, strict=True)) for row in rows]
    data = json.dumps(objects, ensure_ascii=False, default=str)
    return cursor.run(f"WITH {', '.join(queries)} {last}", [data])


def _statement(dialect: Dialect, table: Table, source: str) -> str:
    start, end = dialect.insert_new, dialect.ignore_conflict.format(key=table.key)
    if table.overwrite:
        start = "INSERT INTO"
        end = dialect.on_conflict.format(key=table.key) + ", ".join(
            f"{name} = {dialect.incoming.format(column=name)}" for name in table.columns
        )
    return f"{start} {table.name} ({', '.join(table.columns)}) {source}{end}"
