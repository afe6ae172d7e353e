"""On MariaDB and MySQL, wait for a transaction that is inserting the same id or msg_id.

An INSERT would wait too, but it locks the duplicate and the gap before it until its own transaction
ends. That blocks other tenants' enqueues, and the worker that finishes the job.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Any

from django.db import OperationalError

from vtrr_django.db.cursor import MAX_UNION, Cursor
from vtrr_django.db.failover import error_code
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.engines.shared.duplicates import keys_in
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.models.tables import JOB

_POLL_INTERVAL = 0.1
_MAX_LOCKS, _LOCK_SECONDS = 20, 10
_ROW_IS_LOCKED = (1205, 3572)  # The errors of NOWAIT on MariaDB and on MySQL.


@contextmanager
def named_locks(cursor: Cursor, prefix: str, jobs: Sequence[NewJob]) -> Iterator[None]:
    """Make enqueues of the same keys take turns. A bulk enqueue only locks its first key."""
    keys = {f"id/{job.id}" for job in jobs if job.given_id}
    keys |= {f"msg_id/{job.msg_id}" for job in jobs if job.msg_id is not None}
    names = sorted(
        "vtrr:" + hashlib.blake2s(f"{prefix}/{key}".encode()).hexdigest()[:40]
        for key in (keys if len(jobs) <= _MAX_LOCKS else sorted(keys)[:1])
    )
    try:
        for name in names:
            # After a timeout, continue without the lock and let InnoDB resolve conflicts.
            cursor.rows("SELECT GET_LOCK(%s, %s)", [name, _LOCK_SECONDS])
        yield
    finally:
        for name in names:
            cursor.rows("SELECT RELEASE_LOCK(%s)", [name])


def wait_for_inserts(cursor: Cursor, connection: Any, queue: str, jobs: Sequence[NewJob]) -> None:
    """Wait until no open transaction has inserted one of these jobs' keys.

    A locking read waits without locking a gap, but the job that it finds cannot finish until this
    transaction ends. The caller's transaction may be long, so it polls at first.
    """
    lock = " LOCK IN SHARE MODE" if connection.mysql_is_mariadb else " FOR SHARE"
    if cursor.in_callers_transaction:
        if connection.isolation_level != "read committed":
            return  # At other levels, a locking read always locks gaps.
        deadline = time.monotonic() + _poll_seconds(connection)
        while time.monotonic() < deadline:
            try:
                _lock_uncommitted(cursor, queue, jobs, f"{lock} NOWAIT")
            except OperationalError as error:
                if error_code(error) not in _ROW_IS_LOCKED:
                    raise
                time.sleep(_POLL_INTERVAL)
            else:
                return
    _lock_uncommitted(cursor, queue, jobs, lock)


def _lock_uncommitted(cursor: Cursor, queue: str, jobs: Sequence[NewJob], lock: str) -> None:
    """Lock the index entries of the keys that a plain read can't see. Leases only need the rows.

    An IN list could also wait for the entries next to them.
    """
    for column, values in keys_in(JOB, jobs, rerun=False).items():
        committed = Lookup(JOB, column, "1").one(cursor.dialect, "%s")
        key = f"IF(EXISTS({committed}), NULL, %s)"
        select = Lookup(JOB, column, "1", lock=lock).one(cursor.dialect, key)
        for chunk in chunked(values, MAX_UNION):
            params = [param for value in chunk for param in (queue, queue, value, value)]
            cursor.rows(" UNION ALL ".join([f"({select})"] * len(chunk)), params)


def _poll_seconds(connection: Any) -> float:
    """Return how long to poll. The server cannot detect a deadlock meanwhile.

    It is 0 if a failed NOWAIT, which MariaDB treats as a timeout, would end the transaction.
    """
    # The driver's cursor keeps this out of assertNumQueries().
    with connection.wrap_database_errors, connection.connection.cursor() as cursor:
        cursor.execute("SELECT @@innodb_rollback_on_timeout, @@innodb_lock_wait_timeout")
        rolls_back, timeout = cursor.fetchone()
    return 0.0 if rolls_back and connection.mysql_is_mariadb else float(timeout)
