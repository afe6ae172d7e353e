"""Lock the partitions that a lease chooses from, and bring their virtual times up to date."""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Collection
from dataclasses import dataclass, field
from itertools import starmap
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.sql.front import COLUMNS, FrontLocks
from vtrr_django.engines.sql.partition_rows import BY_KEY, PartitionRow, current_virtual_time
from vtrr_django.engines.sql.queue_time import QueueTime, time_columns
from vtrr_django.models.tables import PARTITION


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

    def __init__(self, front: FrontLocks) -> None:
        self.front = front
        self._cursor, self._queue, self._stuck = front.cursor, front.queue, front.stuck
        self.by_key: dict[str, Candidate] = {}
        self.period, self.time = 0, QueueTime()
        self.displaced = 0

    def lock_front(self, n: int, outdated: set[str], *, may_wait: bool) -> list[Candidate]:
        """Lock and return the next ``n`` partitions that can run a job, and ``outdated`` ones.

        With ``may_wait``, this waits if other transactions have locked all that may go next.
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
        if not self.by_key:
            rows = self.front.lock(n, may_wait=may_wait)
        else:
            rows = self.front.lock_free(n + self.displaced) if has_eligible else []
        for row in rows:
            period, tag, members, *values = row
            candidate = Candidate(*values)
            self.by_key.setdefault(candidate.partition_key, candidate)
        self.time = QueueTime(max(FIRST_TAG, tag or 0.0), members)
        # A new period may have begun while this transaction waited for a lock.
        self.period = max([period, *(one.period for one in self.by_key.values())])
        if self.period != period:
            self.time = QueueTime(current_virtual_time(cursor, queue, self.period))
        return [self._catch_up(one) for one in self.by_key.values()]

    def lock_more(self, keys: Collection[str]) -> list[Candidate]:
        """Lock and return those of these eligible partitions that are not locked yet."""
        lookup = BY_KEY._replace(
            columns=self.front.columns(BY_KEY.columns), lock=self._cursor.dialect.lock_skip
        )
        rows = lookup.rows(self._cursor, self._queue, set(keys) - self.by_key.keys())
        more = [self._catch_up(one) for one in starmap(Candidate, rows) if one.eligible]
        self.by_key.update((one.partition_key, one) for one in more)
        return more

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
        f"eligible, {COLUMNS}"
    )
    lookup = Lookup(
        PARTITION, "partition_key", columns, " AND NOT paused", lock=cursor.dialect.lock_skip
    )
    return lookup.rows(cursor, queue, keys, [*[queue] * (columns.count("%s") - 1), True])
