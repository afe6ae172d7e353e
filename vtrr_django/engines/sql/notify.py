"""Wake idle workers when jobs arrive.

On PostgreSQL, producers send ``NOTIFY``. On SQLite, workers run a cheap query if the file changes.
MySQL and MariaDB have nothing similar, so their workers only poll.
"""

from __future__ import annotations

import os
import time
from collections.abc import Sequence
from contextlib import ExitStack, closing
from typing import Any

from django.db import connections

from vtrr_django.db.deadlines import own_calls
from vtrr_django.db.planner import execute_with_settings
from vtrr_django.db.sessions import copy_without_pool
from vtrr_django.db.store import Store, is_contention
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.leasing.listener import NOTIFY_INTERVAL, Listener
from vtrr_django.models.tables import JOB, NOT_ACTIVATED, PARTITION, QUEUE

CHANNEL = "vtrr_django"
"""All queues share this channel. A queue's name can be too long for one, so it is the payload."""

_NOTIFY = f"SELECT pg_notify('{CHANNEL}', %s)"
_UNLESS_BUSY = (
    f" WHERE (SELECT 1 FROM {PARTITION} WHERE queue = %s AND eligible "
    "ORDER BY virtual_time LIMIT 1) IS NULL"
)

_HAS_JOBS = f"""
    SELECT (
        EXISTS (
            SELECT 1 FROM {PARTITION} INDEXED BY vtrr_partition_next
            WHERE queue = :queue AND eligible = 1
        ) OR EXISTS (
            SELECT 1 FROM {JOB} INDEXED BY vtrr_job_lease
            WHERE queue = :queue AND lease_expires_at = {NOT_ACTIVATED}
        )
    ) AND NOT EXISTS (SELECT 1 FROM {QUEUE} WHERE queue = :queue AND paused)
"""


class Notifier:
    """Sends one queue's notifications on PostgreSQL.

    Transactions that send ``NOTIFY`` commit one at a time. Each notification therefore has its own
    transaction, which writes nothing and doesn't wait for the disk.
    """

    def __init__(self, name: str, store: Store, *, enabled: bool) -> None:
        self._name = name
        self._store = store
        self._enabled = enabled
        self._quiet_until = 0.0

    def send(self, *, unless_busy: bool = False) -> None:
        """Notify workers after the commit, unless this process has just done so.

        With ``unless_busy``, nothing is sent if tenants are already waiting for a worker.
        """
        if self._enabled and self._store.dialect.notifies:
            sql = _NOTIFY + _UNLESS_BUSY if unless_busy else _NOTIFY
            # If this fails, Django logs the error and workers find the jobs by polling.
            after_commit(self._store.alias, lambda: self._send_now(sql))

    @property
    def is_due(self) -> bool:
        """Whether notifications are enabled and ``NOTIFY_INTERVAL`` has passed since the last."""
        return self._enabled and time.monotonic() >= self._quiet_until

    def record_sent(self, at: float) -> None:
        """Suppress notifications for ``NOTIFY_INTERVAL`` after ``at``, a ``time.monotonic()``."""
        self._quiet_until = at + NOTIFY_INTERVAL

    def _send_now(self, sql: str) -> None:
        if not self.is_due:
            return
        now = time.monotonic()
        connection = self._store.connection
        connection.ensure_connection()
        # The driver's cursor keeps this occasional query out of assertNumQueries().
        with (
            own_calls(connection),
            connection.wrap_database_errors,
            connection.connection.cursor() as cursor,
        ):
            execute_with_settings(connection, cursor, sql, [self._name] * sql.count("%s"))
            if cursor.rowcount:
                self.record_sent(now)


def open_listener(
    alias: str, names: Sequence[str], *, behind_proxy: bool = False
) -> Listener | None:
    """Open a connection that watches these queues, or return None if the database can't.

    ``behind_proxy`` also listens through a proxy, which must then be in session mode.
    """
    django: Any = connections[alias]
    if django.vendor == "sqlite" and not django.is_in_memory_db():
        # Checking an in-memory database would make concurrent writes fail instead of wait.
        return _open_sqlite_listener(copy_without_pool(django), names)
    if django.vendor == "postgresql":
        return _open_postgresql_listener(copy_without_pool(django), names, behind_proxy)
    return None


def _open_sqlite_listener(django: Any, names: Sequence[str]) -> Listener:
    with closing(django):
        with django.cursor() as cursor:
            cursor.execute("PRAGMA busy_timeout = 0")
        listener = _SQLiteListener(django.connection, names)
        # Only the listener may close it, even if a connection_created receiver kept the wrapper.
        django.connection = None
    return listener


def _open_postgresql_listener(
    django: Any, names: Sequence[str], behind_proxy: bool
) -> Listener | None:
    params = django.get_connection_params()
    if not (params.get("service") or os.environ.get("PGSERVICE")):  # Its file may set this.
        params = {"keepalives_idle": 60} | params
    with ExitStack() as stack, own_calls(django), django.wrap_database_errors:
        stack.callback(django.close)
        # connect() would also send connection_created. The receiver in django.contrib.postgres
        # queries the thread's own connection, which would then never be returned to the pool.
        connection = django.connection = django.get_new_connection(params)
        django.set_autocommit(True)
        django.init_connection_state()
        with connection.cursor() as cursor:
            cursor.execute("SELECT pg_backend_pid()")
            if cursor.fetchone()[0] != connection.info.backend_pid and not behind_proxy:
                return None  # A pooler in transaction mode would notify its other clients instead.
            cursor.execute(f"LISTEN {CHANNEL}")
        stack.pop_all()
    return _PostgreSQLListener(django, names)


class _PostgreSQLListener:
    interval = 60.0
    throttled = True

    def __init__(self, django: Any, names: Sequence[str]) -> None:
        self._django = django
        self._connection = django.connection
        self._names = set(names)

    def fileno(self) -> int:
        return int(self._connection.fileno())

    def read(self) -> set[str]:
        connection = self._connection
        if hasattr(connection, "pgconn"):
            connection.pgconn.consume_input()
            received = iter(connection.pgconn.notifies, None)
            names = {notify.extra.decode(errors="replace") for notify in received}
        else:  # psycopg2
            connection.poll()
            names = {notify.payload for notify in connection.notifies}
            connection.notifies.clear()
        return names & self._names

    def close(self) -> None:
        self._django.close()


class _SQLiteListener:
    interval = 0.03
    throttled = False

    def __init__(self, connection: Any, names: Sequence[str]) -> None:
        self._connection = connection
        self._names = names
        self._path = connection.execute("PRAGMA database_list").fetchall()[0][2]
        self._modified = 0
        self._query_until = 0.0

    def fileno(self) -> None:
        return None

    def read(self) -> list[str]:
        if not self._changed_recently():
            return []
        execute = self._connection.execute
        try:
            return [
                name for name in self._names if execute(_HAS_JOBS, {"queue": name}).fetchall()[0][0]
            ]
        except self._connection.OperationalError as error:
            if is_contention(error):
                return []  # Without WAL, a writer blocks readers. The next check will succeed.
            raise

    def _changed_recently(self) -> bool:
        """Return whether the file's mtime changed in the last second. This is cheaper than a query.

        A commit becomes visible after its write, and some file systems only store whole seconds.
        """
        try:
            modified = os.stat(f"{self._path}-wal").st_mtime_ns
        except FileNotFoundError:
            modified = os.stat(self._path).st_mtime_ns
        now = time.monotonic()
        if modified != self._modified:
            self._modified, self._query_until = modified, now + 1.0
        return now < self._query_until

    def close(self) -> None:
        self._connection.close()
