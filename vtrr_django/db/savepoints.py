"""Savepoints that don't fill ``pg_stat_statements``."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

from django.db import connections, transaction

_COMMANDS = ("SAVEPOINT ", "RELEASE SAVEPOINT ", "ROLLBACK TO SAVEPOINT ")


@contextmanager
def atomic(alias: str) -> Iterator[None]:
    """Like Django's ``atomic()``, but on PostgreSQL, a savepoint always has the same name.

    Before version 17, each name gets its own statistics, which evict those of the project's
    queries. PostgreSQL nests savepoints that share a name. Only the SQL changes, because Django
    needs its unique names to discard the right ``on_commit()`` callbacks.
    """
    connection = connections[alias]
    if connection.vendor != "postgresql" or connection.get_autocommit():
        with transaction.atomic(alias):
            yield
    else:
        with connection.execute_wrapper(_rename), transaction.atomic(alias):
            yield


def _rename(execute: Callable[..., Any], sql: object, *args: Any) -> Any:
    if isinstance(sql, str) and sql.startswith(_COMMANDS):
        sql = f"{sql.rpartition(' ')[0]} vtrr"
    return execute(sql, *args)
