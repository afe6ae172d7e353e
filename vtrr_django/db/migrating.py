"""Add a column or an index to a table while workers use it."""

import itertools
import logging
import math
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from typing import Any

from django.db import OperationalError, migrations, transaction
from django.db.migrations.operations.base import Operation

from vtrr_django.db.timeouts import is_lock_timeout

logger = logging.getLogger("vtrr_django")

PAUSE_SECONDS = 3
MAX_WAIT_SECONDS = 5

_READ_TIMEOUT = {
    "postgresql": "SELECT EXTRACT(EPOCH FROM current_setting('lock_timeout')::interval)",
    "mysql": "SELECT @@lock_wait_timeout",
}


class _BetweenTransactions(Operation):
    """Wait for the table in short attempts, because every query queues behind a waiting ALTER.

    A migration for several tables must not be atomic, or it would lock one while it waits for the
    next. It can be repeated after an interruption, because finished changes are skipped.
    """

    model_name: str

    def exists(self, introspection: Any, cursor: Any, table: str) -> bool:
        """Return whether the table has what this operation adds."""
        raise NotImplementedError

    def database_forwards(
        self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any
    ) -> None:
        add = partial(super().database_forwards, app_label, schema_editor, from_state, to_state)
        self._alter(schema_editor, to_state.apps.get_model(app_label, self.model_name), add, True)

    def database_backwards(
        self, app_label: str, schema_editor: Any, from_state: Any, to_state: Any
    ) -> None:
        drop = partial(super().database_backwards, app_label, schema_editor, from_state, to_state)
        self._alter(schema_editor, to_state.apps.get_model(app_label, self.model_name), drop, False)

    def _alter(self, editor: Any, model: Any, alter: Callable[[], None], is_wanted: bool) -> None:
        connection, table = editor.connection, model._meta.db_table
        if not self.allow_migrate_model(connection.alias, model):
            return
        if not editor.collect_sql:
            with connection.cursor() as cursor:
                if self.exists(connection.introspection, cursor, table) == is_wanted:
                    return
        _in_short_attempts(editor, table, alter)


class AddFieldBetweenTransactions(_BetweenTransactions, migrations.AddField):
    """Add a column that is nullable."""

    def exists(self, introspection: Any, cursor: Any, table: str) -> bool:
        columns = introspection.get_table_description(cursor, table)
        return any(column.name == self.name for column in columns)


class AddIndexBetweenTransactions(_BetweenTransactions, migrations.AddIndex):
    """Add an index to a small table. On PostgreSQL and SQLite, writes wait while it is built."""

    def exists(self, introspection: Any, cursor: Any, table: str) -> bool:
        return self.index.name in introspection.get_constraints(cursor, table)


def _in_short_attempts(editor: Any, table: str, alter: Callable[[], None]) -> None:
    connection = editor.connection
    if editor.collect_sql or connection.vendor not in _READ_TIMEOUT:
        return alter()
    with connection.cursor() as cursor:
        cursor.execute(_READ_TIMEOUT[connection.vendor])
        own_timeout = float(cursor.fetchone()[0])
    is_unlimited = connection.vendor == "postgresql" and not own_timeout
    deadline = math.inf if is_unlimited else time.monotonic() + own_timeout
    for attempt in itertools.count():
        # If transactions always overlap, only a longer wait gets the table.
        seconds = min(1 + attempt // 10, MAX_WAIT_SECONDS)
        if own_timeout <= seconds and not is_unlimited:
            break
        try:
            with _lock_timeout(connection, seconds, own_timeout):
                return alter()
        except OperationalError as error:
            if not is_lock_timeout(error) or time.monotonic() >= deadline:
                raise
        logger.warning("Waiting for the open transactions that have used %s.", table)
        time.sleep(PAUSE_SECONDS)
    return alter()


@contextmanager
def _lock_timeout(connection: Any, seconds: int, own_timeout: float) -> Iterator[None]:
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            with transaction.atomic(using=connection.alias):
                cursor.execute(f"SET LOCAL lock_timeout TO '{seconds}s'")
                yield
                cursor.execute(f"SET LOCAL lock_timeout TO {own_timeout * 1000:.0f}")
            return
        cursor.execute(f"SET lock_wait_timeout = {seconds}")
        try:
            yield
        finally:
            cursor.execute(f"SET lock_wait_timeout = {own_timeout:.0f}")
