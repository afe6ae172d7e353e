"""Advance PostgreSQL's sequences if they are behind the rows in our tables.

Logical replication copies rows but not sequences, so new rows collide with old ones after a
cutover. The other databases keep their counters above the highest key.
"""

from __future__ import annotations

import logging
import re
from contextlib import closing
from typing import Any, Final

from vtrr_django.db.sessions import copy_without_pool

logger = logging.getLogger("vtrr_django.queue")

_PRIMARY_KEY: Final = re.compile(r"vtrr_django_\w+_pkey")

_SEQUENCES: Final = """
    WITH ours AS MATERIALIZED (
        SELECT oid, relname, attname FROM pg_class JOIN pg_attribute ON attrelid = oid
        WHERE starts_with(relname, 'vtrr_django_') AND attname IN ('id', 'seq')
            AND relkind = 'r' AND pg_table_is_visible(oid)
    )
    SELECT oid::regclass::text, attname, name
    FROM ours, pg_get_serial_sequence(oid::regclass::text, attname) name
    WHERE has_table_privilege(oid, 'SELECT')
        AND has_sequence_privilege(name, 'SELECT') AND has_sequence_privilege(name, 'UPDATE')
"""


def is_collision(error: BaseException | None) -> bool:
    """Return whether an error was caused by a duplicate primary key in one of our tables."""
    while error is not None and not hasattr(error, "diag"):
        error = error.__cause__
    return error is not None and bool(_PRIMARY_KEY.fullmatch(error.diag.constraint_name or ""))


def advice(alias: str) -> str:
    """Explain a collision to a user whose role may not be able to change the sequences."""
    return (
        f"A sequence in database {alias!r} returned a key that is in use, as happens after logical "
        'replication. If this continues, run the output of "manage.py sqlsequencereset '
        "vtrr_django\" as the tables' owner."
    )


def advance(connection: Any) -> None:
    """Move each sequence that is behind to its table's highest key, if the role may do that."""
    if connection.vendor != "postgresql":
        return
    moved = []
    with connection.cursor() as cursor:
        cursor.execute(_SEQUENCES)
        for table, column, sequence in cursor.fetchall():
            cursor.execute(
                f"SELECT setval(%s, highest) FROM {sequence}, "
                f"(SELECT max({column}) AS highest FROM {table}) keys "
                "WHERE highest >= last_value + is_called::int",
                [sequence],
            )
            if cursor.fetchone():
                moved.append(table)
    if moved:
        logger.warning(
            "Advanced the sequences of %s in database %r, which were behind their rows. After "
            "logical replication, check the sequences of your own tables too.",
            ", ".join(sorted(moved)),
            connection.alias,
        )


def advance_separately(connection: Any) -> None:
    """Call :func:`advance` on a new connection, because this one's transaction has failed."""
    with closing(copy_without_pool(connection)) as other:
        advance(other)
