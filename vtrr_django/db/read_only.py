"""Ask a server whether a transaction can write. One that can't has nothing to roll back."""

from __future__ import annotations

from contextlib import closing
from typing import Any, Final

_QUERIES: Final = {
    "postgresql": "SHOW transaction_read_only",
    "mysql": (
        "SHOW VARIABLES WHERE Variable_name IN "
        "('read_only', 'innodb_read_only', 'tx_read_only', 'transaction_read_only')"
    ),
    "sqlite": "PRAGMA query_only",
}
_READY_STATES: Final = (0, 2)
"""libpq's states of a connection that is neither busy nor in a failed transaction."""


def is_read_only(connection: Any) -> bool:
    """Return whether the server reports a replica or a read-only transaction."""
    query, driver = _QUERIES.get(connection.vendor), connection.connection
    if query is None or connection.needs_rollback:
        return False
    if connection.vendor == "postgresql" and driver.info.transaction_status not in _READY_STATES:
        return False
    # The driver's own cursor keeps this out of assertNumQueries() and the project's wrappers.
    with connection.wrap_database_errors, closing(driver.cursor()) as cursor:
        cursor.execute(query)
        return any(str(row[-1]).lower() in ("on", "1") for row in cursor.fetchall())
