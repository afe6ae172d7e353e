"""The differences between the supported databases."""

from __future__ import annotations

import time
from dataclasses import dataclass

from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.planner import HINT
from vtrr_django.exceptions import ConfigurationError

_SQLITE_NAMES = {
    "vtrr_job_id": "sqlite_autoindex_vtrr_django_job_1",
    "vtrr_job_msg_id": "sqlite_autoindex_vtrr_django_job_2",
    "vtrr_completed_id": "sqlite_autoindex_vtrr_django_completedjob_1",
    "vtrr_failed_id": "sqlite_autoindex_vtrr_django_failedjob_1",
    "vtrr_result_id": "sqlite_autoindex_vtrr_django_jobresult_1",
    "vtrr_key_id": "sqlite_autoindex_vtrr_django_jobkey_1",
    "vtrr_record_id": "sqlite_autoindex_vtrr_django_jobrecord_1",
    "vtrr_member_job": "sqlite_autoindex_vtrr_django_batchmember_1",
    "vtrr_partition_key": "sqlite_autoindex_vtrr_django_partition_1",
}
"""SQLite numbers the indexes of a table's unique constraints, in the order of their definition."""


@dataclass(frozen=True, kw_only=True, slots=True, eq=False)
class Dialect:
    """SQL fragments and feature flags for one kind of database.

    Attributes:
        clock: The statement's time, in microseconds since the epoch.
        clock_is_parameter: Whether Python supplies the time. SQLite's has only milliseconds.
        serial: Whether only one transaction writes at a time, so its reads stay valid.
        insert_new, ignore_conflict: The start and end of an INSERT that skips the rows whose key
            exists. Without a key, it would also skip those that get a used number from a sequence.
        on_conflict, incoming: The clause of an upsert, and its reference to a new value.
        hints: Whether locking statements must name their index. MySQL and MariaDB may scan a small
            table instead, and block on a row from another open transaction.
        order_selects_index: Whether only ORDER BY can select an index. See ``planner``.
        skips_equal_keys: Whether GROUP BY can use a loose index scan.
        named_locks: Whether enqueues of the same key are serialized with GET_LOCK. In InnoDB, two
            transactions waiting for a third deadlock when it rolls back.
        json_rows: Whether to send many rows as one JSON value. psycopg parses a statement again
            each time if it has over 50 parameters, which costs more than the INSERT.
        lateral: Whether to read several partitions with one LATERAL join instead of a UNION.
        union_part: Wraps a SELECT that has a LIMIT, for use in a UNION.
        notifies: Whether the database has LISTEN and NOTIFY.
        has_procedures: Whether the frequent transactions have procedures. See ``procedures``.
        waited: The microseconds for which a statement has waited for the row that it returns.
        payload_size: The length of a job's payload, in bytes or characters.
        token: Builds a lease token from a prefix parameter and the row's ``seq``.
    """

    clock: str
    clock_is_parameter: bool = False
    lock_skip: str = " FOR UPDATE SKIP LOCKED"
    lock_wait: str = " FOR UPDATE"
    serial: bool = False
    delete_returning: bool = True
    insert_new: str = "INSERT INTO"
    ignore_conflict: str = " ON CONFLICT ({key}) DO NOTHING"
    on_conflict: str = " ON CONFLICT ({key}) DO UPDATE SET "
    incoming: str = "excluded.{column}"
    hints: bool = False
    order_selects_index: bool = False
    skips_equal_keys: bool = False
    named_locks: bool = False
    json_rows: bool = False
    lateral: bool = False
    union_part: str = "({})"
    notifies: bool = False
    has_procedures: bool = False
    waited: str | None = None
    payload_size: str = "OCTET_LENGTH(payload)"
    token: str = "CONCAT(%s, seq)"

    def using(self, index: str) -> str:
        """Return the text after a table name that makes a statement use an index.

        On PostgreSQL, the statement must be ordered by that index, and must not need a sort.
        """
        return f"{HINT}{index} */" if self.order_selects_index else self.hint(index)

    def hint(self, index: str) -> str:
        """Like :meth:`using`, for a statement that may need a sort. PostgreSQL gets no hint."""
        if self.serial and index != "PRIMARY":
            return f" INDEXED BY {_SQLITE_NAMES.get(index, index)}"
        return f" FORCE INDEX ({index})" if self.hints else ""

    def equals(self, column: str, value: object) -> str:
        """Return a condition for a column that must stay in the ORDER BY to select an index."""
        if self.order_selects_index:  # With =, PostgreSQL would drop the column from the ORDER BY.
            return f"{column} BETWEEN {value} AND {value}"
        return f"{column} = {value}"

    def delete_rows(self, table: str, column: str, count: int) -> str:
        """Return a DELETE of ``count`` rows by a unique column; conditions may follow."""
        if not self.hints:
            return f"DELETE FROM {table} WHERE {column} IN ({', '.join(['%s'] * count)})"
        # MySQL reads an IN list as a range, which also locks the next row. A join touches only the
        # listed rows.
        listed = " UNION ALL ".join(["SELECT %s AS chosen", *["SELECT %s"] * (count - 1)])
        return (
            f"DELETE {table} FROM ({listed}) listed STRAIGHT_JOIN {table} "
            f"ON {table}.{column} = listed.chosen WHERE TRUE"
        )

    def clock_params(self) -> list[int]:
        """Return the parameters for ``clock``."""
        return [time.time_ns() // 1000] if self.clock_is_parameter else []


SQLITE = Dialect(
    clock="%s",
    clock_is_parameter=True,
    lock_skip="",
    lock_wait="",
    serial=True,
    union_part="SELECT * FROM ({})",
    payload_size="LENGTH(payload)",
    token="%s || seq",
)

# now() is fixed for a whole transaction, which would shorten leases taken late in one. FOR NO KEY
# UPDATE doesn't block foreign key checks.
POSTGRESQL = Dialect(
    clock="(EXTRACT(EPOCH FROM statement_timestamp()) * 1000000)::bigint",
    lock_skip=" FOR NO KEY UPDATE SKIP LOCKED",
    lock_wait=" FOR NO KEY UPDATE",
    order_selects_index=True,
    json_rows=True,
    lateral=True,
    notifies=True,
    has_procedures=True,
    token="%s::text || seq",
)

# INSERT IGNORE also hides other errors, but the values are already validated. ON DUPLICATE KEY
# UPDATE would lock the existing row and block the worker running it.
MYSQL = Dialect(
    clock="TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(6))",
    delete_returning=False,
    insert_new="INSERT IGNORE INTO",
    ignore_conflict="",
    on_conflict=" ON DUPLICATE KEY UPDATE ",
    incoming="VALUES({column})",
    hints=True,
    skips_equal_keys=True,
    named_locks=True,
    # NOW() and SYSDATE() are in the session's time zone, and MOD() hides a change of its clocks.
    waited="MOD(TIMESTAMPDIFF(MICROSECOND, NOW(6), SYSDATE(6)) + 3600000000, 1800000000)",
)
"""MySQL and MariaDB (whose DELETE ... RETURNING takes no hint)."""


def dialect_of(connection: BaseDatabaseWrapper) -> Dialect:
    """Return a connection's dialect, or raise ConfigurationError if it is not supported."""
    if connection.vendor == "sqlite":
        return SQLITE
    if connection.vendor == "postgresql":
        return POSTGRESQL
    if connection.vendor == "mysql":
        return MYSQL
    raise ConfigurationError(
        f"DATABASES[{connection.alias!r}] uses {connection.vendor!r}, which is not supported. Set "
        "the queue's DATABASE to a SQLite, PostgreSQL, MariaDB or MySQL database."
    )
