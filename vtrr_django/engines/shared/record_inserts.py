"""Insert the rows of ``JobRecord``, while the request that enqueues them is waiting."""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import partial
from itertools import chain
from typing import Any, Final

from vtrr_django.db.cursor import Cursor, insert_chunks
from vtrr_django.db.dialect import Dialect
from vtrr_django.engines.shared import record_format
from vtrr_django.models.tables import RECORD

_COLUMNS: Final = ("queue", "store", "stage", "sender", "slot", *record_format.COLUMNS)

Rows = Sequence[Sequence[Any]]


def insert_records(cursor: Cursor, rows: Rows, *, are_new: bool) -> int:
    """Insert rows with the database's time, in one statement if they fit. Return their number.

    This skips the rows whose keys are taken, unless ``are_new`` promises that there are none.
    """
    dialect, inserted = cursor.dialect, 0
    end = "" if are_new else dialect.ignore_conflict.format(key="queue, id, slot")
    for chunk in insert_chunks(rows, lambda row: len(row[-1])):
        as_json = len(chunk) > 1 and (dialect.json_rows or dialect.serial)
        inserted += cursor.insert(chunk, partial(_as_json if as_json else _as_values, dialect, end))
    return inserted


def _as_values(dialect: Dialect, end: str, rows: Rows) -> tuple[str, list[Any]]:
    values = ", ".join([f"({'%s, ' * len(_COLUMNS)}{dialect.clock})"] * len(rows))
    sql = f"{_start(dialect, _COLUMNS)} VALUES {values}{end}"
    return sql, [*chain(*rows), *dialect.clock_params()]


def _as_json(dialect: Dialect, end: str, rows: Rows) -> tuple[str, list[Any]]:
    """Send the values that all rows share only once. An upload's jobs differ in three columns."""
    shared, varying = {}, {}
    for name, values in zip(_COLUMNS, zip(*rows, strict=True), strict=True):
        if name != "id" and values.count(values[0]) == len(values):
            shared[name] = values[0]
        else:
            varying[name] = values
    data: list[Any] = list(zip(*varying.values(), strict=True))
    if dialect.json_rows:
        data = [dict(zip(varying, row, strict=True)) for row in data]
        columns, source = list(varying), f"json_populate_recordset(NULL::{RECORD}, %s::json)"
    else:  # Without a WHERE, SQLite would take ON CONFLICT for part of a join.
        columns = [f"json_extract(value, '$[{at}]')" for at in range(len(varying))]
        source = "json_each(%s) WHERE TRUE"
    selected = ", ".join([*["%s"] * len(shared), *columns, dialect.clock])
    sql = f"{_start(dialect, [*shared, *varying])} SELECT {selected} FROM {source}{end}"
    return sql, [*shared.values(), *dialect.clock_params(), json.dumps(data, ensure_ascii=False)]


def _start(dialect: Dialect, columns: Sequence[str]) -> str:
    return f"{dialect.insert_new} {RECORD} ({', '.join(columns)}, created_at)"
