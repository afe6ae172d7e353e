"""Keep the own ``id`` and ``msg_id`` of finished jobs when retention deletes their history."""

from __future__ import annotations

from collections.abc import Sequence
from operator import itemgetter
from typing import Any, Final

from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.db.store import Conflict
from vtrr_django.domain.chunks import chunked_by_size
from vtrr_django.domain.job.own_ids import GENERATED_PATTERN, OWN_ID_MARK
from vtrr_django.domain.job.unique_keys import PREFIX, is_unique
from vtrr_django.domain.payloads.payload import hash_arguments
from vtrr_django.engines.shared.lookups import list_seqs, select_by_seq
from vtrr_django.models.tables import FAILED, KEY

_COLUMNS: Final = ("id", "queue", "partition_key", "task_name")
_KEYS: Final = Table(KEY, [*_COLUMNS, "ended_at", "msg_id", "digest", "failed"], overwrite=True)

_HAS_OWN_ID: Final = "(id NOT LIKE %s OR payload LIKE %s)"
_OWN_ID_PARAMS: Final = (GENERATED_PATTERN, f"%{OWN_ID_MARK}%")

_READ_BYTES: Final = 8 * 1024 * 1024


def move_to_keys(cursor: Cursor, table: str, seqs: Sequence[int], since: object) -> list[int]:
    """Replace those history rows that have their own key and ended after ``since`` with JobKeys.

    Return the primary keys of the rows that were replaced.
    """
    dialect, ended_at = cursor.dialect, "failed_at" if table == FAILED else "completed_at"
    columns = f"seq, {dialect.payload_size}, {_HAS_OWN_ID}, msg_id, {', '.join(_COLUMNS)}"
    where = f" AND {ended_at} > %s AND (msg_id NOT LIKE %s OR {_HAS_OWN_ID})"
    sql = select_by_seq(dialect, table, f"{columns}, {ended_at}", list_seqs(seqs), where)
    rows = cursor.rows(sql, [*_OWN_ID_PARAMS, since, f"{PREFIX}%", *_OWN_ID_PARAMS])
    digests = _digests(cursor, table, [row for row in rows if row[2]])
    keys: list[list[Any]] = [
        [*values, None if is_unique(msg_id) else msg_id, digests.get(seq, ""), table == FAILED]
        for seq, _, _, msg_id, *values in rows
    ]
    moved = [row[0] for row in rows]
    hint = dialect.using("PRIMARY") if dialect.order_selects_index else ""
    if cursor.delete(table, "seq", moved, hint) < len(moved):  # An erased job must leave no key.
        raise Conflict(f"Another transaction deleted the same rows of {table}.")
    insert_rows(cursor, [_KEYS], keys)
    return moved


def _digests(cursor: Cursor, table: str, rows: Sequence[Row]) -> dict[int, str]:
    digests: dict[int, str] = {}
    for chunk in chunked_by_size(rows, itemgetter(1), max_size=_READ_BYTES):
        listed = list_seqs(row[0] for row in chunk)
        payloads = cursor.rows(select_by_seq(cursor.dialect, table, "seq, payload", listed))
        digests |= {seq: hash_arguments(payload) for seq, payload in payloads}
    return digests
