"""Read or create a queue's row. Features lock it so that their transactions take turns."""

from __future__ import annotations

from vtrr_django.db.cursor import Cursor
from vtrr_django.models.tables import QUEUE


def current_period(cursor: Cursor, queue: str, lock: str = "") -> int:
    """Return the counter that grows when an idle queue resets virtual times. It starts at 1."""
    sql = f"SELECT period FROM {QUEUE} WHERE queue = %s{lock}"
    rows = cursor.rows(sql, [queue])
    if not rows:
        cursor.run(
            f"{cursor.dialect.insert_new} {QUEUE} (queue, paused, period) VALUES (%s, %s, 1)"
            + cursor.dialect.ignore_conflict.format(key="queue"),
            [queue, False],
        )
        rows = cursor.rows(sql, [queue])
    return int(rows[0][0])
