"""Keep the fair order among leases that run at the same time. ``overlap.sql`` repeats this.

Without the queue's lock, a lease skips the partitions that others have locked. Three rules keep
that from changing what each tenant gets:

1. The queue's virtual time never passes a skipped partition, so that one keeps its turns, and new
   tenants don't start behind them.
2. A lease waits until it can lock a partition within the *horizon*, which is about one turn after
   the first waiting partition. A tenant with a large share is nearly always locked, and would
   otherwise never catch up.
3. A statement sorts the partitions by its snapshot, but locks their latest versions. It skips those
   that were served in between, unless the jobs are short enough to be prefetched.

The lock may also belong to a project's long transaction, which must not delay other tenants. The
wait therefore polls, and soon gives up. InnoDB's shortest lock timeout would be a whole second.
"""

from __future__ import annotations

import math
import time
from functools import cache
from typing import NamedTuple

from vtrr_django.db.dialect import Dialect
from vtrr_django.db.timeouts import QUICK
from vtrr_django.domain.leasing.fairness import MAX_OWED_JOBS
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.models.tables import JOB, PARTITION

HORIZON_TURNS = 1.5
"""A turn has as many jobs as the tenant's share, from 1 to ``MAX_OWED_JOBS``."""

PREFETCH_FACTOR = 4
"""A turn has at least this many jobs for each one that a slot leases ahead.

Such jobs take only milliseconds. Tenants are often a few prefetches apart, and waiting for the
first would cost more time than it gives back.
"""

FIRST_PAUSE, MAX_PAUSE = 0.001, 0.016
"""The seconds between polls, which double."""

STALLED_POLLS, MAX_POLLS = 7, 40
"""How often a lease polls while the first partition doesn't change, and how often in all."""

STALL_SECONDS = STALLED_POLLS * MAX_PAUSE
"""Stalls that are closer together than this are from leases that have waited at the same time."""

STUCK_SECONDS = QUICK.lock or 0


class Stall(NamedTuple):
    """A partition that stayed locked. Leases don't wait for it again while it has this ``tag``."""

    key: str | None = None
    tag: float = 0.0
    first_seen: float = math.inf
    last_seen: float = -math.inf

    def followed_by(self, key: str, tag: float) -> Stall:
        """Return a new stall. A series of transactions that lock one tenant counts as one."""
        now = time.monotonic()
        continues = key == self.key and now < self.last_seen + STUCK_SECONDS
        return Stall(key, tag, self.first_seen if continues else now, now)

    @property
    def is_recurring(self) -> bool:
        """Whether leases skip it whatever its tag, because each transaction would cost a wait.

        That ends early enough for the next stall to continue the series.
        """
        is_recent = time.monotonic() < self.last_seen + STUCK_SECONDS / 2
        return self.first_seen < self.last_seen - STALL_SECONDS and is_recent

    @property
    def is_stuck(self) -> bool:
        """Whether it has been locked so long that the queue's virtual time may pass it."""
        return time.monotonic() >= self.first_seen + STUCK_SECONDS


def waiting(dialect: Dialect, columns: str, where: str = "") -> str:
    """Return a query for the eligible partitions, without its order. It takes the queue's name."""
    return (
        f"SELECT {columns} FROM {PARTITION}{dialect.using('vtrr_partition_next')} "
        f"WHERE queue = %s AND eligible = TRUE{where}"
    )


@cache
def horizon(dialect: Dialect, prefetch: int) -> str:
    """Return SQL for the horizon's virtual time. Every parameter is the queue's name."""
    first = waiting(dialect, "virtual_time, head_id, COALESCE(share, declared_share) AS size")
    weight = Lookup(JOB, "id", "weight").one(dialect, "leader.head_id")
    least = max(1, PREFETCH_FACTOR * (prefetch - 1))
    jobs = f"{HORIZON_TURNS} * GREATEST(LEAST(size, {MAX_OWED_JOBS}), {least:d})"
    return (
        f"(SELECT virtual_time + {jobs} * COALESCE(({weight}), 1) / size "
        f"FROM ({first} ORDER BY virtual_time, head_id LIMIT 1) leader)"
    )
