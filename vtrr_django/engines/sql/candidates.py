"""Lock the partitions that a lease chooses from, and bring their virtual times up to date."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor, Row, placeholders
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.engines.sql.lookups import Lookup
from vtrr_django.engines.sql.partition_rows import (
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


def lock_candidates(
    cursor: Cursor,
    queue: str,
    n: int,
    outdated: set[str],
    stuck: StuckPartitions,
    *,
    busy: Collection[str] = (),
) -> tuple[list[Candidate], int, QueueTime]:
    """Lock the next ``n`` partitions that can run a job, and ``outdated`` ones, to update them.

    Also return the counter of virtual time resets, and the queue's virtual time. This waits for a
    lock only if all are locked. ``busy`` partitions have running jobs and may be passed over, so
    they don't count in ``n``.
    """
    by_id: dict[int, Candidate] = {}
    period, tag, members = 0, None, 0
    has_eligible = True
    for row in _lock_outdated(cursor, queue, outdated) if outdated else ():
        period, tag, members, has_eligible, eligible, *values = row
        candidate = Candidate(*values)
        candidate.eligible, candidate.outdated = eligible, True
        by_id[candidate.id] = candidate
    # An outdated partition has its old place in the index, and must not displace another.
    count = n + sum(bool(one.eligible) for one in by_id.values())
    rows = _front(cursor, queue, count, busy) if has_eligible else []
    if not rows and not by_id:
        rows = _wait_for_eligible(cursor, queue, n, stuck)
    for row in rows:
        period, tag, members, *values = row
        candidate = Candidate(*values)
        by_id.setdefault(candidate.id, candidate)
    time = QueueTime(max(FIRST_TAG, tag or 0.0), members)
    # A new period may have begun while this transaction waited for a lock.
    if (latest := max([period, *(one.period for one in by_id.values())])) != period:
        period = latest
        time = QueueTime(current_virtual_time(cursor, queue, period))
    for candidate in by_id.values():
        stuck.keys.discard(candidate.partition_key)
        if candidate.period != period:
            candidate.virtual_time = candidate.leased_tag = 0.0
            candidate.outdated = True
        elif candidate.eligible:
            continue
        candidate.virtual_time = max(candidate.virtual_time, time.current)
    return list(by_id.values()), period, time


def _front(cursor: Cursor, queue: str, n: int, busy: Collection[str]) -> list[Row]:
    """Lock runnable partitions in fair order, until ``n`` are not ``busy`` (holding slots)."""
    rows = _eligible(cursor, queue, n, cursor.dialect.lock_skip)
    if not busy or len(rows) < n or not any(row[_KEY] in busy for row in rows):
        return rows
    rows = _eligible(cursor, queue, n + len(busy), cursor.dialect.lock_skip)
    ends = [end for end, row in enumerate(rows, 1) if row[_KEY] not in busy]
    return rows[: ends[n - 1]] if len(ends) >= n else rows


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
    cursor: Cursor, queue: str, n: int, lock: str, excluded: Sequence[str] = ()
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
        [*params, n + _LOCKED_BY_OTHERS, n],
    )
