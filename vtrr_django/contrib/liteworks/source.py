"""Read a consistent snapshot of a liteworks file without modifying it."""

from __future__ import annotations

import contextlib
import hashlib
import os
import sqlite3
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

from vtrr_django.domain.values import describe
from vtrr_django.exceptions import ValidationError, VTRRError

JOBS: Final = "jobs"
FAILED: Final = "failed_jobs"
COMPLETED: Final = "completed_jobs"

_COMMON = (
    *("id", "payload", "msg_id", "parent_id", "delivery_count", "scheduled_at"),
    *("claimed_by", "claimed_at", "created_at"),
)
COLUMNS: Final = {
    JOBS: _COMMON,
    FAILED: (*_COMMON, "reason", "failed_at"),
    COMPLETED: (*_COMMON, "worker_id", "completed_at"),
}
"""The tables of liteworks 0.1.0, in import order."""

_ORDER = {JOBS: "scheduled_at", FAILED: "failed_at", COMPLETED: "completed_at"}

_ID = "CAST(id AS TEXT)"

_BUSY_SECONDS = 10


class SourceError(VTRRError):
    """The file is not a liteworks file, or can't be read."""


class SourceRow(NamedTuple):
    """A row of the file.

    Attributes:
        number: The rowid, if the table has one.
        values: The values by column. Text is returned as bytes, and a missing column as None.
        requeued: Whether this is a failed job that was later requeued or completed.
        shares_id: Whether another row of this table, or of one that takes precedence, has its id.
    """

    table: str
    number: int | None
    values: dict[str, Any]
    requeued: bool = False
    shares_id: bool = False

    def __str__(self) -> str:
        number = "" if self.number is None else f" row {self.number}"
        value = self.values["id"]
        shown = value.decode("utf-8", "replace") if isinstance(value, bytes) else value
        return f"{self.table}{number} (id {describe(shown)})"

    @property
    def fingerprint(self) -> str:
        """A hash that distinguishes jobs with the same id. It is the same in every table."""
        digest = hashlib.blake2b(digest_size=16)
        for column in ("payload", "created_at"):
            digest.update(repr(self.values[column]).encode() + b"\0")
        return digest.hexdigest()

    def text(self, column: str) -> str | None:
        """Return a value as text. Raise ValidationError if it is not valid UTF-8."""
        value = self.values[column]
        if isinstance(value, bytes):
            try:
                return value.decode()
            except UnicodeDecodeError as error:
                raise ValidationError(column, f"Invalid UTF-8: {error}.") from None
        return None if value is None else str(value)

    def value(self, column: str) -> str | int | float | None:
        """Return a value, decoding it if it is text."""
        value: str | int | float | None = self.values[column]
        return self.text(column) if isinstance(value, bytes) else value


class LiteworksFile:
    """An open file. All reads see one snapshot until :meth:`has_changed` is called."""

    def __init__(self, path: Path, connection: sqlite3.Connection) -> None:
        self.path = path
        self.warnings: list[str] = []
        self._connection = connection
        self._version = self._fetch_value("PRAGMA data_version")
        connection.execute("BEGIN")
        self._columns = self._read_schema()
        self._rowid = {table: self._has_rowid(table) for table in self._columns}
        self.tables = list(self._columns)
        self._warn_if_in_use()

    def rows(self, table: str) -> Iterator[SourceRow]:
        """Yield a table's rows in the order in which liteworks would claim them."""
        known = self._columns[table]
        values = [f"t.{name}" if name in known else "NULL" for name in COLUMNS[table]]
        rowid = "t.rowid" if self._rowid[table] else "NULL"
        order = [f"t.{_ORDER[table]}", *(["t.created_at"] if "created_at" in known else [])]
        order.append(rowid if self._rowid[table] else "t.id")
        requeued, shares_id = self._duplicate_expressions(table)
        sql = (
            f"SELECT {rowid}, {requeued}, {shares_id}, {', '.join(values)} "
            f"FROM main.{table} t ORDER BY {', '.join(order)}"
        )
        with _wrap_errors(self.path):
            for number, again, shares, *found in self._connection.execute(sql):
                named = dict(zip(COLUMNS[table], found, strict=True))
                yield SourceRow(table, number, named, bool(again), bool(shares))

    def repeated_msg_ids(self) -> set[str]:
        """Return the msg_ids that more than one waiting job has."""
        if "msg_id" not in self._columns[JOBS]:
            return set()
        rows = self._fetch_all(
            f"SELECT CAST(msg_id AS TEXT) FROM main.{JOBS} WHERE msg_id IS NOT NULL "
            "GROUP BY 1 HAVING COUNT(*) > 1"
        )
        return {lossy_text(value) for (value,) in rows}

    def colliding_ids(self, prefix: str) -> set[str]:
        """Return the ids that consist of ``prefix`` and another row's id."""
        if not prefix.isascii():  # Job ids are ASCII.
            return set()
        ids = " UNION ALL ".join(f"SELECT {_ID} AS id FROM main.{table}" for table in self._columns)
        rows = self._fetch_all(
            f"WITH ids AS ({ids}) SELECT id FROM ids WHERE substr(id, 1, length(?1)) = ?1 "
            "AND substr(id, length(?1) + 1) IN ids",
            prefix,
        )
        return {lossy_text(value) for (value,) in rows}

    def has_changed(self) -> bool:
        """End the snapshot, and return whether the file was written to in the meantime."""
        with _wrap_errors(self.path):
            self._connection.rollback()
        return bool(self._fetch_value("PRAGMA data_version") != self._version)

    def _read_schema(self) -> dict[str, set[str]]:
        """Check the schema, and return the known columns of each known table."""
        found = {
            lossy_text(name)
            for (name,) in self._fetch_all(
                "SELECT name FROM main.sqlite_master WHERE type = 'table'"
            )
        }
        if JOBS not in found:
            raise _not_liteworks(
                self.path,
                f"It has no jobs table. Tables found: {', '.join(sorted(found)) or 'none'}.",
            )
        for table in COLUMNS.keys() - found:
            self.warnings.append(f"The file has no {table} table.")
        unknown = sorted(name for name in found - COLUMNS.keys() if not name.startswith("sqlite_"))
        if unknown:
            self.warnings.append(f"Ignoring unknown tables: {', '.join(unknown)}.")
        return {table: self._read_columns(table) for table in COLUMNS if table in found}

    def _read_columns(self, table: str) -> set[str]:
        columns = [
            lossy_text(row[1]) for row in self._fetch_all(f"PRAGMA main.table_info({table})")
        ]
        missing = [name for name in COLUMNS[table] if name not in columns]
        required = [name for name in ("id", "payload", _ORDER[table]) if name in missing]
        if required:
            raise _not_liteworks(
                self.path,
                f"Table {table} is missing required columns: {', '.join(required)}. Columns found: "
                f"{', '.join(columns)}.",
            )
        if missing:
            self.warnings.append(
                f"Table {table} is missing optional columns: {', '.join(missing)}."
            )
        unknown = [name for name in columns if name not in COLUMNS[table]]
        if unknown:
            self.warnings.append(f"Ignoring unknown columns in {table}: {', '.join(unknown)}.")
        return {name for name in columns if name in COLUMNS[table]}

    def _warn_if_in_use(self) -> None:
        claimed = f"FROM main.{JOBS} WHERE claimed_by IS NOT NULL"
        count = (
            self._fetch_value(f"SELECT COUNT(*) {claimed}")
            if "claimed_by" in self._columns[JOBS]
            else 0
        )
        if count:
            rows = self._fetch_all(f"SELECT DISTINCT claimed_by {claimed} LIMIT 3")
            workers = ", ".join(lossy_text(name) for (name,) in rows)
            self.warnings.append(
                f"{count:,} waiting {'job is' if count == 1 else 'jobs are'} claimed (by {workers}"
                f"{', ...' if count > len(rows) else ''}). Claims are not imported. Stop the "
                "liteworks server and its workers first, or claimed jobs may run twice."
            )
        with contextlib.suppress(OSError):  # There is usually no such file.
            if Path(f"{self.path}-wal").stat().st_size:
                self.warnings.append(
                    f"{self.path.name}-wal exists, so a liteworks server is running or was killed. "
                    "The import includes the changes in that file."
                )

    def _has_rowid(self, table: str) -> bool:
        try:
            self._connection.execute(f"SELECT rowid FROM main.{table} LIMIT 0")
        except sqlite3.OperationalError:
            return False
        return True

    def _duplicate_expressions(self, table: str) -> tuple[str, str]:
        """Return the SQL expressions for ``SourceRow.requeued`` and ``SourceRow.shares_id``."""
        before = {FAILED: (JOBS, COMPLETED), COMPLETED: (JOBS,)}.get(table, ())
        others = [f"main.{other}" for other in before if other in self._columns]
        ids = [f"SELECT {_ID} FROM {other}" for other in others]
        ids.append(f"SELECT {_ID} FROM main.{table} GROUP BY 1 HAVING COUNT(*) > 1")
        jobs = [f"SELECT {_ID}, payload FROM {other}" for other in others if table == FAILED]
        requeued = [f"(CAST(t.id AS TEXT), t.payload) IN ({job})" for job in jobs]
        shares_id = [f"CAST(t.id AS TEXT) IN ({query})" for query in ids]
        return " OR ".join(requeued) or "0", " OR ".join(shares_id)

    def _fetch_all(self, sql: str, *values: str) -> list[tuple[Any, ...]]:
        with _wrap_errors(self.path):
            return self._connection.execute(sql, values).fetchall()

    def _fetch_value(self, sql: str) -> Any:
        return self._fetch_all(sql)[0][0]


@contextlib.contextmanager
def open_file(path: str | Path) -> Iterator[LiteworksFile]:
    """Open a liteworks file read-only, or raise SourceError."""
    absolute = Path(path).absolute()
    _check_path(absolute)
    with _wrap_errors(absolute):
        connection = sqlite3.connect(
            f"{absolute.as_uri()}?mode=ro", uri=True, isolation_level=None, timeout=_BUSY_SECONDS
        )
    # Read text as bytes, so that invalid UTF-8 only affects its own row.
    connection.text_factory = bytes
    with contextlib.closing(connection):
        with _wrap_errors(absolute):
            # The file is untrusted, so its views and triggers must not call functions.
            connection.execute("PRAGMA trusted_schema = OFF")
        yield LiteworksFile(absolute, connection)


def _check_path(path: Path) -> None:
    """Check the file without opening it, which would drop this process's SQLite locks on it."""
    try:
        size = path.stat().st_size
    except (OSError, ValueError) as error:  # NUL in the path
        raise SourceError(f"Cannot open {path}: {error}") from error
    if not path.is_file():
        problem = "a directory" if path.is_dir() else "a pipe or a device"
        raise SourceError(f"{path} is {problem}, not a liteworks file.")
    if not os.access(path, os.R_OK):
        raise SourceError(f"Cannot open {path}: Permission denied.")
    if not size:
        raise _not_liteworks(path, "It is empty.")


@contextlib.contextmanager
def _wrap_errors(path: Path) -> Iterator[None]:
    try:
        yield
    except sqlite3.Error as error:
        code = getattr(error, "sqlite_errorcode", 0) & 0xFF
        if code == sqlite3.SQLITE_NOTADB:
            raise _not_liteworks(path, "It is not a SQLite database.") from error
        hint = {
            sqlite3.SQLITE_BUSY: " Stop the liteworks server and its workers, and try again.",
            sqlite3.SQLITE_CANTOPEN: (
                " SQLite needs to create a -shm file next to it. Copy the file, and its -wal file "
                "if there is one, to a writable directory."
            ),
            sqlite3.SQLITE_CORRUPT: " Try the .recover command of the sqlite3 shell.",
        }.get(code, "")
        raise SourceError(f"Cannot read {path}: {error}.{hint}") from error


def _not_liteworks(path: Path, reason: str) -> SourceError:
    return SourceError(f"{path} is not a liteworks file. {reason}")


def lossy_text(value: Any) -> str:
    """Return a value as text, replacing invalid UTF-8. NULL becomes an empty string."""
    if value is None:
        return ""
    return value.decode("utf-8", "replace") if isinstance(value, bytes) else str(value)
