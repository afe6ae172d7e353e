"""Lock the partitions that a lease chooses from, and bring their virtual times up to date."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from itertools import starmap
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor, Row, placeholders
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.engines.sql.lookups import Lookup
from vtrr_django.engines.sql.partition_rows import (
    BY_KEY,
    PARTITION_COLUMNS,
    PartitionRow,
    current_virtual_time,
)
from vtrr_django.engines.sql.queue_time import QueueTime, time_columns
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models.tables import PARTITION

# Most candidates have the same flags, and each column costs time in the MySQL driver.
_COLUMNS = PARTITION_COLUMNS.removesuffix(", paused, eligible")
_KEY = 3 + _COLUMNS.split(", ").index("partition_key")  # Its index in a row of _eligible().

_MAX_LOCK_WAITS = 5
_LOCKED_BY_OTHERS = 200
"""How many locked partitions a lease can skip on MariaDB and MySQL, before it waits for one."""

_LOCKED_BY_PRODUCERS = 20
"""The same while the queue's leases take turns. Each costs a read, even if it is not locked."""


class ReadyJob(NamedTuple):
    """The columns that a lease reads from a job, and the database's time.

    ``payload`` is "" if it exceeds ``PREFETCH_BYTES``. It is then read only if the job is chosen.
    """

    now: int
    partition_key: str
    seq: int
    id: str
    precedence: int
    weight: int
    task_name: str
    payload: str
    delivery_count: int
    timeouts: int
    created_at: int
    msg_id: str | None
    parent_id: str | None
    scheduled_at: int
    attempts: str | None


@dataclass(slots=True)
class Candidate(PartitionRow):
    """A locked partition that a lease may take its next ``jobs`` from.

    ``outdated`` means that its row must be saved, and ``has_more`` that it may have unread jobs.
    Its limit and rate allow ``capacity`` more jobs, of which this lease has ``taken`` some.
    """

    eligible: bool = True
    outdated: bool = False
    jobs: deque[ReadyJob] = field(default_factory=deque)
    has_more: bool = True
    capacity: float = math.inf
    taken: int = 0


class Candidates:
    """The partitions that one lease has locked, and the queue's ``period`` and virtual ``time``.

    ``displaced`` counts those that have an outdated place in the indexes. A search for the next
    partitions must read that many more.
    """

    def __init__(
        self, cursor: Cursor, queue: str, stuck: StuckPartitions, *, takes_turns: bool
    ) -> None:
        self._skippable = _LOCKED_BY_PRODUCERS if takes_turns else _LOCKED_BY_OTHERS
        self._cursor, self._queue, self._stuck = cursor, queue, stuck
        self.by_key: dict[str, Candidate] = {}
        self.period, self.time = 0, QueueTime()
        self.displaced = 0

    def lock_front(self, n: int, outdated: set[str], *, may_wait: bool) -> list[Candidate]:
        """Lock and return the next ``n`` partitions that can run a job, and ``outdated`` ones.

        With ``may_wait``, this waits for a lock if other transactions have locked all of them.
        """
        cursor, queue = self._cursor, self._queue
        period, tag, members = 0, None, 0
        has_eligible = True
        for row in _lock_outdated(cursor, queue, outdated) if outdated else ():
            period, tag, members, has_eligible, eligible, *values = row
            candidate = Candidate(*values)
            candidate.eligible, candidate.outdated = eligible, True
            self.by_key[candidate.partition_key] = candidate
            self.displaced += bool(eligible)
        count = n + self.displaced
        rows = []
        if has_eligible:
            rows = _eligible(cursor, queue, count, cursor.dialect.lock_skip, skips=self._skippable)
        if may_wait and not rows and not self.by_key:
            rows = _wait_for_eligible(cursor, queue, n, self._stuck)
        for row in rows:
            period, tag, members, *values = row
            self.by_key.setdefault(row[_KEY], Candidate(*values))
        self.time = QueueTime(max(FIRST_TAG, tag or 0.0), members)
        # A new period may have begun while this transaction waited for a lock.
        self.period = max([period, *(one.period for one in self.by_key.values())])
        if self.period != period:
            self.time = QueueTime(current_virtual_time(cursor, queue, self.period))
        return [self._catch_up(one) for one in self.by_key.values()]

    def lock_more(self, keys: Collection[str]) -> list[Candidate]:
        """Lock and return those of these eligible partitions that are not locked yet."""
        lookup = BY_KEY._replace(lock=self._cursor.dialect.lock_skip)
        rows = lookup.rows(self._cursor, self._queue, set(keys) - self.by_key.keys())
        more = [self._catch_up(one) for one in starmap(Candidate, rows) if one.eligible]
        self.by_key.update((one.partition_key, one) for one in more)
        return more

    def are_contended(self) -> bool:
        """Return whether other transactions have locked all partitions that can run a job."""
        if self.by_key or self._cursor.dialect.serial:
            return False
        return bool(_eligible(self._cursor, self._queue, 1, ""))

    def _catch_up(self, candidate: Candidate) -> Candidate:
        self._stuck.keys.discard(candidate.partition_key)
        if candidate.period != self.period:
            candidate.virtual_time, candidate.leased_tag = self.time.current, 0.0
            candidate.outdated = True
        elif not candidate.eligible:
            candidate.virtual_time = max(candidate.virtual_time, self.time.current)
        return candidate


def _lock_outdated(cursor: Cursor, queue: str, keys: set[str]) -> list[Row]:
    """Lock and return the rows of these partitions, except paused or already locked ones.

    To save queries, each row starts with ``time_columns()``, and whether any partition can run a
    job.
    """
    using = cursor.dialect.using
    columns = (
        f"{time_columns(cursor.dialect)}, "
        f"(SELECT 1 FROM {PARTITION}{using('vtrr_partition_next')} "
        "WHERE queue = %s AND eligible = %s ORDER BY virtual_time LIMIT 1), "
        f"eligible, {_COLUMNS}"
    )
    lookup = Lookup(
        PARTITION, "partition_key", columns, " AND NOT paused", lock=cursor.dialect.lock_skip
    )
    return lookup.rows(cursor, queue, keys, [*[queue] * (columns.count("%s") - 1), True])


def _wait_for_eligible(cursor: Cursor, queue: str, n: int, stuck: StuckPartitions) -> list[Row]:
    for _ in range(0 if cursor.dialect.serial else _MAX_LOCK_WAITS):
        excluded = list(stuck.keys)
        if not (first := _eligible(cursor, queue, 1, "", excluded)):
            break
        # Other workers hold every eligible partition. Waiting for one is cheaper than polling.
        # It may be empty by then, so check the others again too.
        keys, rows = [first[0][_KEY]], []
        if excluded:  # InnoDB would wait for a stuck row before excluding it.
            stuck.lock(cursor, keys)
        else:
            with stuck.waiting_for(keys):
                rows = _eligible(cursor, queue, 1, cursor.dialect.lock_wait)
        if rows := rows or _eligible(cursor, queue, n, cursor.dialect.lock_skip):
            return rows
    return []


def _eligible(
    cursor: Cursor,
    queue: str,
    n: int,
    lock: str,
    excluded: Sequence[str] = (),
    *,
    skips: int = _LOCKED_BY_OTHERS,
) -> list[Row]:
    where = f" AND partition_key NOT IN {placeholders(excluded)}" if excluded else ""
    select = f"SELECT {time_columns(cursor.dialect)}, {_COLUMNS} FROM"
    front = (
        f"{PARTITION}{cursor.dialect.using('vtrr_partition_next')} WHERE queue = %s "
        f"AND eligible = %s{where} ORDER BY virtual_time, head_id LIMIT %s"
    )
    params = [*[queue] * select.count("%s"), queue, True, *excluded]
    if not (lock and cursor.dialect.hints):
        return cursor.rows(f"{select} {front}{lock}", [*params, n])
    # InnoDB would also lock the index entry, and deadlock with a transaction that has the row.
    return cursor.rows(
        f"{select} (SELECT id AS chosen FROM {front}) front STRAIGHT_JOIN {PARTITION} "
        f"FORCE INDEX (PRIMARY) ON id = chosen WHERE eligible LIMIT %s{lock}",
        [*params, n + skips, n],
    )
