"""Run statements on one connection, within the limits of its database."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence, Sized
from typing import Any, Literal, TypeVar

from django.db.backends.base.base import BaseDatabaseWrapper
from django.db.utils import DataError, OperationalError

from vtrr_django.db import planner
from vtrr_django.db.deadlines import allow_for
from vtrr_django.db.dialect import MYSQL, Dialect
from vtrr_django.db.limits import check_packet, raise_if_rejected, text_length
from vtrr_django.domain.chunks import chunked, chunked_by_size
from vtrr_django.exceptions import DataRejected

T = TypeVar("T")
Row = tuple[Any, ...]

MAX_KEYS = 400
"""The maximum number of values in one ``IN`` list."""

MAX_UNION = 250
"""The maximum number of SELECTs in one UNION. SQLite allows 500."""


class Cursor:
    """A database cursor with its dialect.

    ``transaction`` specifies who ends the open transaction, if there is one.
    """

    def __init__(
        self,
        raw: Any,
        connection: BaseDatabaseWrapper,
        dialect: Dialect,
        transaction: Literal["store", "caller"] | None,
    ) -> None:
        self._raw = raw
        self._connection = connection
        self.dialect = dialect
        self._transaction = transaction
        self._needs_settings = dialect.order_selects_index
        self._callers_settings: Sequence[str] = ()
        if dialect.serial and hasattr(cursor := getattr(raw, "cursor", None), "convert_query"):
            vars(cursor)["convert_query"] = _convert_query

    @property
    def in_callers_transaction(self) -> bool:
        """Whether locks are kept until the project commits."""
        return self._transaction == "caller"

    def _execute(self, sql: str, params: Sequence[Any]) -> None:
        if self._needs_settings and planner.HINT in sql:
            self._needs_settings = self._transaction is None
            if self._transaction != "caller":
                planner.execute_with_settings(self._connection, self._raw, sql, params)
                return
            self._callers_settings = planner.swap_settings(self._connection)
        self._raw.execute(sql, params)

    def restore_settings(self) -> None:
        """Restore PostgreSQL's planner settings, which would affect the caller's queries."""
        if self._callers_settings:
            planner.swap_settings(self._connection, self._callers_settings)

    def rows(self, sql: str, params: Sequence[Any] = ()) -> list[Row]:
        """Run a statement and return all its rows."""
        self._execute(sql, params)
        found: list[Row] = self._raw.fetchall()
        return found

    def bound_rows(self, sql: str, params: Sequence[Any]) -> list[Row]:
        """Like :meth:`rows`, but psycopg 3 sends the values apart from the statement's text.

        Before PostgreSQL 17, ``pg_stat_statements`` stores each distinct text of a ``CALL``.
        """
        connection, driver = self._connection, self._connection.connection
        if not hasattr(driver, "pgconn"):  # psycopg2 cannot do this.
            return self.rows(sql, params)
        wrap = connection.make_debug_cursor if connection.queries_logged else connection.make_cursor
        with planner.unprepared(driver), wrap(connection.Database.Cursor(driver)) as cursor:  # type: ignore[attr-defined]
            cursor.execute(sql, params)
            found: list[Row] = cursor.fetchall()
            return found

    def rows_in(self, sql: str, params: Sequence[Any], values: Sequence[Any]) -> list[Row]:
        """Run a query that ends with ``IN`` for any number of values, in chunks."""
        return [
            row
            for chunk in chunked(values, MAX_KEYS)
            for row in self.rows(f"{sql} {placeholders(chunk)}", [*params, *chunk])
        ]

    def run(self, sql: str, params: Sequence[Any] = (), *, reserve: int = 0) -> int:
        """Run a statement and return how many rows it touched.

        Raise DataRejected if the database cannot store the values. On MySQL, the statement must be
        ``reserve`` bytes below the limit.
        """
        if self.dialect is MYSQL:
            check_packet(self._connection, sql, params, reserve)
        if not self.dialect.serial:
            allow_for(self._connection, len(sql) + text_length(params))
        try:
            self._execute(sql, params)
        except (DataError, OperationalError) as error:
            raise_if_rejected(error, [params])
            raise
        count: int = self._raw.rowcount
        return count

    def run_each(self, sql: str, params: Sequence[Sequence[Any]]) -> int:
        """Run a statement once for each set of parameters; return how many rows it touched."""
        if not params:
            return 0
        if len(params) == 1:
            return self.run(sql, params[0])
        if self._needs_settings and planner.HINT in sql:
            return self.run(sql, params[0]) + self.run_each(sql, params[1:])
        if self.dialect is MYSQL:
            for row in params:  # The drivers send a large row in its own statement.
                check_packet(self._connection, sql, row, 0)
        try:
            if hasattr(self._connection.connection, "pgconn"):
                return sum(self._run_joined(sql, b) for b in insert_chunks(params, text_length))
            self._raw.executemany(sql, params)
        except (DataError, OperationalError) as error:
            raise_if_rejected(error, params)
            raise
        count: int = self._raw.rowcount
        return count

    def _run_joined(self, sql: str, params: Sequence[Sequence[Any]]) -> int:
        """Avoid psycopg's pipeline, in the middle of which PostgreSQL never times out."""
        values = [value for row in params for value in row]
        allow_for(self._connection, text_length(values))
        planner.execute_several(self._connection, self._raw, "; ".join([sql] * len(params)), values)
        count: int = self._raw.rowcount
        while self._raw.nextset():
            count += self._raw.rowcount
        return count

    def insert(
        self,
        items: Sequence[T],
        statement: Callable[[Sequence[T]], tuple[str, Sequence[Any]]],
        *,
        reserve: int = 0,
    ) -> int:
        """Run the INSERT that ``statement`` builds, or several if MySQL's limit requires it."""
        try:
            return self.run(*statement(items), reserve=reserve)
        except DataRejected:
            if len(items) == 1 or self.dialect is not MYSQL:
                raise
        halves = chunked(items, (len(items) + 1) // 2)
        return sum(self.insert(half, statement, reserve=reserve) for half in halves)

    def delete(self, table: str, column: str, values: Sequence[Any], condition: str = "") -> int:
        """Delete rows by a unique column, if they meet a condition; return how many."""
        if not values:
            return 0
        sql = self.dialect.delete_rows(table, column, len(values))
        return self.run(sql + condition, values)

    def now(self) -> int:
        """Return the database's time in microseconds since the epoch."""
        if self.dialect.clock_is_parameter:
            return self.dialect.clock_params()[0]
        return int(self.rows(f"SELECT {self.dialect.clock}")[0][0])


def _convert_query(sql: str, *, param_names: None = None) -> str:
    """Replace the method of Django's SQLite cursor, whose regular expression is slow."""
    if "%%" not in sql:
        return sql.replace("%s", "?")
    return "%".join(part.replace("%s", "?") for part in sql.split("%%"))


def placeholders(values: Sized) -> str:
    """Return ``(%s, %s, ...)`` with one placeholder per value."""
    return "(" + ", ".join(["%s"] * len(values)) + ")"


def insert_chunks(items: Iterable[T], length: Callable[[T], int]) -> Iterator[list[T]]:
    """Split rows into INSERTs that fit MariaDB's default ``max_allowed_packet`` of 16 MiB.

    ``length`` returns the number of characters in a row. Escaping can double it.
    """
    return chunked_by_size(items, length, max_size=2 * 1024 * 1024, max_items=500)
