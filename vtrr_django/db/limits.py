"""Recognize writes that a database will never accept, so that they are not taken for an outage."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import Any, Final

from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.failover import error_code
from vtrr_django.exceptions import DataRejected

SAFE_BYTES: Final = 1024 * 1024
"""Every database is assumed to accept a statement of this size."""

_MAX_CHARACTER_BYTES, _MAX_NUMBER_BYTES, _HEADER_BYTES = 4, 26, 64
_ESCAPED = "\0\n\r\x1a\\'\""

_SQLITE_TOO_BIG = 18
_POSTGRESQL_PROGRAM_LIMIT = "54000"
_INVALID_TEXT = ("22001", "22021", "22P05", 1366, 1406)
"""PostgreSQL's and MySQL's codes for text that is too long or is not in the character set."""


def text_length(row: Iterable[Any]) -> int:
    """Return the total length of the strings in a row."""
    return sum([len(value) for value in row if type(value) is str])


def may_be_too_large(row: Iterable[Any]) -> bool:
    """Return whether the text in a row can exceed ``SAFE_BYTES`` when it is encoded."""
    return _MAX_CHARACTER_BYTES * text_length(row) > SAFE_BYTES


def check_packet(
    connection: BaseDatabaseWrapper, sql: str, params: Sequence[Any], reserve: int
) -> None:
    """Raise DataRejected unless a statement and ``reserve`` more bytes fit in a MySQL packet.

    The server would close the connection, which loses the transaction and often the error too.
    """
    size = len(sql) + _HEADER_BYTES + reserve
    at_most = size + _MAX_CHARACTER_BYTES * text_length(params) + _MAX_NUMBER_BYTES * len(params)
    if at_most <= SAFE_BYTES or at_most <= (limit := packet_limit(connection)):
        return
    for text in map(str, params):
        size += len(text.encode()) + sum(map(text.count, _ESCAPED))
    if size > limit:
        raise DataRejected(
            f"Storing it takes {size:,} bytes, but the database's max_allowed_packet is {limit:,}. "
            "Store large data elsewhere, or raise that limit."
        )


def packet_limit(connection: BaseDatabaseWrapper) -> int:
    """Return the ``max_allowed_packet`` of an open connection."""
    # The driver's cursor keeps this out of assertNumQueries().
    with connection.wrap_database_errors, closing(connection.connection.cursor()) as cursor:
        cursor.execute("SELECT @@max_allowed_packet")
        return int(cursor.fetchone()[0])


def raise_if_rejected(error: Exception, rows: Iterable[Sequence[Any]]) -> None:
    """Raise DataRejected if the values in ``rows`` caused a write's error."""
    code = error_code(error)
    if (
        getattr(error.__cause__, "sqlite_errorcode", None) == _SQLITE_TOO_BIG
        or code in _INVALID_TEXT
        # PostgreSQL also uses this code to refuse all writes before a transaction id wraparound.
        or (code == _POSTGRESQL_PROGRAM_LIMIT and any(map(may_be_too_large, rows)))
    ):
        summary = str(error).partition("\n")[0]  # Later lines can quote the values.
        raise DataRejected(f"The database cannot store it: {summary}") from error
