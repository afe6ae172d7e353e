"""Make PostgreSQL use a statement's intended index, whatever its statistics say.

A queue's tables can grow from empty to millions of rows between two runs of ``ANALYZE``. The
planner then expects one row from every index, and may read a whole backlog to find one job.
PostgreSQL has no index hints. Instead, a statement is ordered by its index, and runs with sorting
and sequential scans disabled. The settings end with the transaction, so they work behind PgBouncer.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

HINT = " /* index "
"""Marks a statement that needs the settings. See ``Dialect.using``."""

# Outdated statistics can also inflate a plan's cost, and compiling it takes longer than running it.
SETTINGS = ("enable_seqscan", "enable_sort", "jit")
_OFF = ["off"] * len(SETTINGS)

_DISABLE = "".join(f"SET LOCAL {name} TO off; " for name in SETTINGS)
_SWAP = "SELECT " + ", ".join(
    f"current_setting('{name}'), set_config('{name}', %s, true)" for name in SETTINGS
)


def execute_with_settings(connection: Any, cursor: Any, sql: str, params: Sequence[Any]) -> None:
    """Send the settings and a statement in one round trip.

    In autocommit mode, PostgreSQL runs them in one transaction.
    """
    execute_several(connection, cursor, _DISABLE + sql, params)
    if hasattr(connection.connection, "pgconn"):  # psycopg2 already points at the last result.
        for _ in SETTINGS:
            cursor.nextset()


def execute_several(
    connection: Any, cursor: Any, sql: str, params: Sequence[Any] | None = None
) -> None:
    """Send several statements to PostgreSQL in one message."""
    if hasattr(cursor, "mogrify"):
        cursor.execute(sql, params)
        return
    # With server-side binding, several statements can't have parameters or be prepared.
    with unprepared(connection.connection):
        cursor.execute(sql if params is None else connection.ops.compose_sql(sql, params))


@contextmanager
def unprepared(driver: Any) -> Iterator[None]:
    """Keep psycopg 3 from preparing statements, which a pooler may not support."""
    threshold, driver.prepare_threshold = driver.prepare_threshold, None
    try:
        yield
    finally:
        driver.prepare_threshold = threshold


def swap_settings(connection: Any, values: Sequence[str] = _OFF) -> Sequence[str]:
    """Change the settings in an open transaction, and return their previous values."""
    # The driver's cursor keeps this out of assertNumQueries().
    with connection.wrap_database_errors, connection.connection.cursor() as cursor:
        cursor.execute(_SWAP, values)
        return list(cursor.fetchone()[::2])
