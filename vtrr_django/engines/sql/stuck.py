"""Work around stuck partitions, whose rows another transaction keeps locked.

The server ends our own abandoned transactions, but not the project's or an old worker's. After one
lock timeout, this process skips the partition until it is free, so that only its tenant waits.
``Reclaimer.sweep`` later activates it. Skipped charges and refunds are not repeated.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager

from django.db import DatabaseError, OperationalError

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.failover import is_forbidden
from vtrr_django.db.timeouts import is_lock_timeout
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.sql.overlap import Stall
from vtrr_django.engines.sql.partition_rows import (
    BY_KEY,
    PARTITION_COLUMNS,
    PartitionRow,
    lock_partitions,
)
from vtrr_django.models.tables import PARTITION

logger = logging.getLogger("vtrr_django.queue")

_CHECKS, _CHECK_INTERVAL = 10, 0.1
_INSERT_INTERVAL = 20.0
_TIMES = Lookup(PARTITION, "partition_key", "partition_key, virtual_time")


class StuckPartitions:
    """Remembers the ``keys`` of partitions whose row lock timed out, to avoid waiting again.

    ``stall`` does the same for the much shorter waits of overlapping leases.
    """

    def __init__(self, queue: str) -> None:
        self._queue = queue
        self.keys: set[str] = set()
        self.stall = Stall()
        self._inserts: dict[str, float] = {}
        self._logged: set[str] = set()

    def record_stall(self, key: str, tag: float) -> None:
        self.stall = self.stall.followed_by(key, tag)

    def doubtful(self) -> set[str]:
        """Return the partitions whose lock or creation has timed out, and may again."""
        return self.keys.union(self._inserts.copy())

    @contextmanager
    def waiting_for(self, keys: Collection[str]) -> Iterator[None]:
        """If the block hits a lock timeout, remember not to wait for these partitions again."""
        try:
            yield
        except OperationalError as error:
            if is_lock_timeout(error):
                self.keys.update(keys)
            raise

    @contextmanager
    def creating(self, keys: Collection[str]) -> Iterator[None]:
        """Remember ``keys`` if inserting their partitions in the block hits a lock timeout.

        An INSERT cannot skip locks, so they are tried one at a time, and then only occasionally.
        """
        try:
            yield
        except OperationalError as error:
            if is_lock_timeout(error):
                retry_at = time.monotonic() + _INSERT_INTERVAL if len(keys) == 1 else 0.0
                self._inserts.update(dict.fromkeys(keys, retry_at))
            raise

    def lock(
        self, cursor: Cursor, keys: Sequence[str], columns: str = PARTITION_COLUMNS
    ) -> tuple[list[PartitionRow], set[str]]:
        """Lock partitions. Return their rows, and the keys skipped because others hold the lock."""
        doubtful, stuck = self.doubtful().intersection(keys), set()
        with self.waiting_for(keys):
            rows = lock_partitions(
                cursor, self._queue, [k for k in keys if k not in doubtful], columns
            )
        if doubtful:
            existing = {key for key, _ in _TIMES.rows(cursor, self._queue, doubtful)}
            free = BY_KEY._replace(lock=cursor.dialect.lock_skip)
            rows += [PartitionRow(*row) for row in free.rows(cursor, self._queue, doubtful)]
            stuck = existing - {row.partition_key for row in rows}
            self.keys -= doubtful - stuck
            for key in existing - stuck:
                self._inserts.pop(key, None)
            stuck |= self._postponed(set(keys) - stuck - {row.partition_key for row in rows})
        return rows, stuck

    def _postponed(self, missing: set[str]) -> set[str]:
        """Return the missing partitions that this transaction should not try to insert."""
        doubtful = missing.intersection(self._inserts.copy())
        if doubtful != missing:
            return doubtful
        for key in doubtful:
            if self._inserts.get(key, 0.0) <= time.monotonic():
                self._inserts.pop(key, None)
                return missing - {key}
        return doubtful

    def log(self) -> None:
        """Log partitions newly found to stay locked. A log handler may use the database."""
        keys = self.keys | {key for key, retry_at in self._inserts.copy().items() if retry_at}
        new, self._logged = keys - self._logged, keys
        for key in sorted(new):
            logger.warning(
                "Tenant %r of queue %s is locked by another database transaction. Its jobs will "
                "wait until that transaction ends.",
                key,
                self._queue,
                extra={"queue": self._queue, "partition_key": key},
            )


def find_stuck(cursor: Cursor, queue: str, keys: Collection[str]) -> list[str]:
    """Return the partitions that stay locked and unchanged for a second. This needs autocommit."""
    times = set(_TIMES.rows(cursor, queue, keys))
    locked, lock = {key for key, _ in times}, _TIMES._replace(lock=cursor.dialect.lock_skip)
    for _ in range(_CHECKS):
        try:
            locked -= {key for key, _ in lock.rows(cursor, queue, locked)}
        except DatabaseError as error:
            if is_forbidden(error):
                return []  # Monitoring may use a replica or a restricted role.
            raise
        if not locked:
            return []
        time.sleep(_CHECK_INTERVAL)
    return sorted(key for key, _ in times.intersection(_TIMES.rows(cursor, queue, locked)))
