"""Lock the eligible partitions with the lowest virtual times, and wait for them if necessary."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor, Row, placeholders
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.sql.overlap import (
    FIRST_PAUSE,
    MAX_PAUSE,
    MAX_POLLS,
    STALLED_POLLS,
    horizon,
    waiting,
)
from vtrr_django.engines.sql.partition_rows import (
    PARTITION_COLUMNS,
    PartitionRow,
    with_counted_slots,
)
from vtrr_django.engines.sql.queue_time import next_tag, time_columns
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models.tables import PARTITION

# Most candidates have the same flags, and each column costs time in the MySQL driver.
COLUMNS = PARTITION_COLUMNS.removesuffix(", paused, eligible")

_IN_ORDER = " ORDER BY virtual_time, head_id LIMIT "
_SNAPSHOTS_TAG = f"(SELECT virtual_time FROM {PARTITION} seen WHERE seen.id = {PARTITION}.id)"
_MAX_LOCK_WAITS = 5
_LOCKED_BY_OTHERS = 200
"""How many locked partitions a lease can skip on MariaDB and MySQL, before it waits for one."""

_LOCKED_BY_PRODUCERS = 20
"""The same while the queue's leases take turns. Each costs a read, even if it is not locked."""


class _First(NamedTuple):
    """The first waiting partition. ``is_behind`` means that another is beyond the horizon."""

    key: str
    tag: float
    has_rivals: bool
    is_behind: bool


@dataclass
class FrontLocks:
    """Locks partitions for one lease. Each row has ``time_columns()``, and then ``COLUMNS``.

    Attributes:
        config: The queue's settings. If its leases don't take its lock, see ``overlap.py``.
        prefetch: The most jobs that the lease takes for one slot.
        contended: Whether other transactions kept it from locking any, so that it should retry.
    """

    cursor: Cursor
    queue: str
    stuck: StuckPartitions
    config: QueueConfig
    prefetch: int
    contended: bool = field(default=False, init=False)

    def __post_init__(self) -> None:
        cursor = self.cursor
        # The caller's transaction may have an old snapshot, or locks that others are waiting for.
        self._overlaps = not (
            self.config.locks_queue or cursor.dialect.serial or cursor.in_callers_transaction
        )
        self._within_horizon = self._overlaps
        self._has_all, self._has_skipped = True, False
        self._lowest_tag = -math.inf
        self._other_tag: float | None = None

    def columns(self, names: str) -> str:
        """Return a list of partition columns, with their counted slots if the lease needs them."""
        return with_counted_slots(self.cursor, names) if self.config.cost == "runtime" else names

    def lock_free(self, n: int) -> list[Row]:
        """Lock the first ``n`` partitions that are free, for a lease that already has others."""
        self._within_horizon = False
        return self._try(n)

    def lock(self, n: int, *, may_wait: bool) -> list[Row]:
        """Lock up to ``n`` partitions. With ``may_wait``, wait if none that may go next is free."""
        if (rows := self._try(n)) or self.cursor.dialect.serial:
            return rows
        first = self._read_first()
        if not may_wait:
            self.contended = first is not None
            return []
        if first and first.is_behind and self._within_horizon:
            if rows := self._poll(n, first):
                return rows
            first = self._read_first()
        return self._wait(n, first)

    def reachable_time(self, locked: Sequence[PartitionRow], tag: float) -> float:
        """Return how far the queue's time may advance towards ``tag`` without passing a tenant."""
        if not self._overlaps or self._has_all or tag <= self._lowest_tag:
            return tag
        if self._has_skipped:  # This saves a query, and the next lease advances the time further.
            return self._lowest_tag
        if self._other_tag is None:
            self._other_tag = next_tag(self.cursor, self.queue, locked)
        return min(tag, self._other_tag)

    def _try(self, n: int) -> list[Row]:
        skip = self.cursor.dialect.lock_skip
        rows = self._select(n, skip, within_horizon=self._within_horizon)
        if self._within_horizon and 0 < len(rows) < n and not self._has_all:
            rows = self._select(n, skip)  # The lease's later jobs may be beyond the horizon.
        self._has_skipped = len(rows) < n and not self._has_all
        return rows

    def _poll(self, n: int, first: _First) -> list[Row]:
        """Wait for a partition within the horizon. If that takes too long, lock any others."""
        unchanged = 0
        for poll in range(MAX_POLLS):
            if unchanged == STALLED_POLLS:
                self.stuck.record_stall(first.key, first.tag)
            stall = self.stuck.stall
            if stall.key == first.key and (stall.tag == first.tag or stall.is_recurring):
                self._overlaps = not stall.is_stuck
                break
            time.sleep(min(FIRST_PAUSE * 2**poll, MAX_PAUSE))
            if (rows := self._try(n)) or not (latest := self._read_first()):
                return rows
            unchanged = unchanged + 1 if (latest.key, latest.tag) == (first.key, first.tag) else 0
            first = latest
        return self.lock_free(n)

    def _wait(self, n: int, first: _First | None) -> list[Row]:
        """Wait for a lock, which is cheaper than polling if there is nothing else to lease."""
        for attempt in range(_MAX_LOCK_WAITS):
            if (excluded := list(self.stuck.keys)) or attempt:
                first = self._read_first(excluded)
            if first is None:
                break
            rows = []
            if excluded:  # InnoDB would wait for a stuck row before excluding it.
                self.stuck.lock(self.cursor, [first.key])
            else:
                with self.stuck.waiting_for([first.key]):
                    rows = self._select(1, self.cursor.dialect.lock_wait)
            # It may be empty by now, or no longer the first. A prefetch keeps it all the same,
            # because locking many tenants would make the other leases wait again.
            if not rows or (first.has_rivals and self.prefetch == 1):
                rows = self._try(n)
            if rows or self._within_horizon:  # Waiting again with this lock could deadlock.
                self.contended = not rows
                return rows
        return []

    def _read_first(self, excluded: Sequence[str] = ()) -> _First | None:
        dialect = self.cursor.dialect
        tags = f"{waiting(dialect, 'virtual_time')} ORDER BY virtual_time"
        columns = (
            f"partition_key, virtual_time, ({tags} LIMIT 1 OFFSET 1) IS NOT NULL, "
            f"({tags} DESC LIMIT 1) > {horizon(dialect, self.prefetch)}"
        )
        where = f" AND partition_key NOT IN {placeholders(excluded)}" if excluded else ""
        rows = self._rows(f"{waiting(dialect, columns, where)}{_IN_ORDER}1", *excluded)
        return _First(*rows[0]) if rows else None

    def _select(self, n: int, lock: str, *, within_horizon: bool = False) -> list[Row]:
        dialect = self.cursor.dialect
        columns = f"{time_columns(dialect)}, {self.columns(COLUMNS)}"
        if self._overlaps:  # These two usually save reachable_time() its query.
            tags = waiting(dialect, "virtual_time") + _IN_ORDER
            columns += f", ({tags}1) AS lowest, (SELECT COUNT(*) FROM ({tags}{n + 1:d}) counted)"
        where = self._may_go_next() if within_horizon else ""
        if dialect.hints:
            # InnoDB would also lock the index entry, and deadlock with the holder of the row.
            skips = _LOCKED_BY_PRODUCERS if self.config.locks_queue else _LOCKED_BY_OTHERS
            front = f"{waiting(dialect, 'id AS chosen, virtual_time AS tag')}{_IN_ORDER}{n + skips}"
            sql = (
                f"SELECT {columns} FROM ({front}) front STRAIGHT_JOIN {PARTITION} "
                f"FORCE INDEX (PRIMARY) ON id = chosen WHERE eligible{where} LIMIT "
            )
        else:
            sql = waiting(dialect, columns, where) + _IN_ORDER
        rows = self._rows(f"{sql}%s{lock}", n)
        self._has_all = False
        if not (self._overlaps and rows):
            return rows
        self._lowest_tag, count = rows[0][-2:]
        self._has_all = count <= len(rows)
        return [row[:-2] for row in rows]

    def _may_go_next(self) -> str:
        """Return the SQL conditions that keep the order fair (rules 2 and 3 in ``overlap.py``)."""
        dialect = self.cursor.dialect
        tag, sorted_by = ("tag", "tag") if dialect.hints else ("virtual_time", _SNAPSHOTS_TAG)
        where = f" AND {tag} <= {horizon(dialect, self.prefetch)}"
        return f"{where} AND virtual_time <= {sorted_by}" if self.prefetch == 1 else where

    def _rows(self, sql: str, *last: object) -> list[Row]:
        """Run a query whose parameters are the queue's name, except for the ``last`` ones."""
        return self.cursor.rows(sql, [*[self.queue] * (sql.count("%s") - len(last)), *last])
