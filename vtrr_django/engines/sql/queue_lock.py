"""Make a queue's leases and charges take turns, if it counts slots or has a ``LIMIT``.

Two leases that counted at once would give the same partition a slot each, or exceed the limit.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from django.db import OperationalError

from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.db.timeouts import is_lock_timeout
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.engines.sql.arrivals import marked_keys
from vtrr_django.models.tables import JOB, NOT_ACTIVATED, PARTITION, QUEUE


class Front(NamedTuple):
    """The queue's virtual time, and its waiting partitions' keys. It may list only two of them."""

    virtual_time: float = FIRST_TAG
    waiting: frozenset[str] = frozenset()


class QueueLock:
    """Locks a queue's row until the commit. Lock job rows before it, and partition rows after.

    After a wait for it times out, for example because an open transaction has paused the queue,
    this process continues without it until it is free. That only makes leases less fair, except
    that a queue with a ``LIMIT`` cannot lease meanwhile.
    """

    def __init__(self, queue: str, outdated: Callable[[Cursor, set[str]], list[str]]) -> None:
        self._queue = queue
        self._outdated = outdated
        self.is_stuck = False

    def acquire(self, cursor: Cursor) -> None:
        if not cursor.dialect.serial:
            self._select(cursor, "period", [])

    def acquire_for_limit(self, cursor: Cursor, limit: int) -> int:
        """Take the lock, and return how many more jobs ``LIMIT`` allows. Without it, that is 0."""
        sql = f"SELECT period FROM {QUEUE} WHERE queue = %s"
        has_lock = cursor.dialect.serial or self._lock(cursor, sql, [self._queue])
        return room_in_queue(cursor, self._queue, limit) if has_lock else 0

    def acquire_for_charge(self, cursor: Cursor) -> Front:
        """Take the lock, and return the queue's virtual time and some waiting partitions."""
        using = cursor.dialect.using
        waiting = (
            f"(SELECT partition_key FROM {PARTITION}{using('vtrr_partition_next')} "
            "WHERE queue = %s AND eligible = %s ORDER BY virtual_time, head_id LIMIT 1 OFFSET {})"
        )
        columns = (
            f"(SELECT leased_tag FROM {PARTITION}{using('vtrr_partition_tag')} "
            "WHERE queue = %s AND period = q.period ORDER BY leased_tag DESC LIMIT 1), "
            f"{waiting.format(0)}, {waiting.format(1)}"
        )
        tag, *found = self._select(cursor, columns, [self._queue, *[self._queue, True] * 2]) or [0]
        keys = {str(key) for key in found if key is not None}
        if len(keys) < 2:  # A partition with a new job is waiting too, unless something limits it.
            keys.update(self._outdated(cursor, marked_keys(cursor, self._queue) - keys))
        return Front(max(FIRST_TAG, tag or 0.0), frozenset(keys))

    def _select(self, cursor: Cursor, columns: str, params: Sequence[object]) -> Row:
        sql, params = f"SELECT {columns} FROM {QUEUE} q WHERE queue = %s", [*params, self._queue]
        # The caller's transaction could hold the lock for hours.
        rows = [] if cursor.in_callers_transaction else self._lock(cursor, sql, params)
        return next(iter(rows or cursor.rows(sql, params)), ())

    def _lock(self, cursor: Cursor, sql: str, params: Sequence[object]) -> list[Row]:
        lock = cursor.dialect.lock_skip if self.is_stuck else cursor.dialect.lock_wait
        try:
            rows = cursor.rows(sql + lock, params)
        except OperationalError as error:
            self.is_stuck |= is_lock_timeout(error)  # The store repeats the transaction.
            raise
        self.is_stuck &= not rows
        return rows


def room_in_queue(cursor: Cursor, queue: str, limit: int) -> int:
    """Return how many more jobs a queue's ``LIMIT`` allows."""
    [(leased,)] = cursor.rows(
        f"SELECT COUNT(*) FROM (SELECT 1 FROM {JOB}{cursor.dialect.using('vtrr_job_lease')} "
        f"WHERE queue = %s AND lease_expires_at > {NOT_ACTIVATED} "
        f"ORDER BY lease_expires_at LIMIT {limit:d}) leased",
        [queue],
    )
    return limit - int(leased)
