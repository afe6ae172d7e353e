"""The queue's virtual time and its round, which are derived from the partitions' leased tags."""

from __future__ import annotations

import math
import sys
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.dialect import Dialect
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.domain.leasing.rounds import ROUND_SIZE, after_joining, round_start, without_nudge
from vtrr_django.engines.shared.lookups import list_seqs
from vtrr_django.engines.sql.partition_rows import PartitionRow
from vtrr_django.models.tables import PARTITION, QUEUE

# The queue's row exists, because creating a partition creates it.
_PERIOD = f"(SELECT period FROM {QUEUE} WHERE queue = %s)"


@dataclass(slots=True)
class QueueTime:
    """A queue's ``current`` virtual time during a transaction, and its round's ``members``."""

    current: float = FIRST_TAG
    members: int = 0

    def advance(self, row: PartitionRow, to: float) -> None:
        """Advance the queue's virtual time. It is kept in ``row``, which the caller must save."""
        if to <= self.current:
            return
        start = round_start(to)
        self.members = 1 if self.current < start else self.members + (row.leased_tag < start)
        self.current = row.leased_tag = to

    def serve(self, row: PartitionRow, tag: float, end: Callable[[], float]) -> None:
        """Count a tenant's lease towards the current round, which may advance the virtual time."""
        row.virtual_time = without_nudge(row.virtual_time, tag)
        if tag == self.current and row.leased_tag < round_start(tag):
            row.leased_tag = tag
            self.members += 1
            self.advance(row, after_joining(tag, self.members, end))


@cache
def time_columns(dialect: Dialect) -> str:
    """Return SQL for the period, virtual time and members. Every parameter is the queue's name."""
    tags = (
        f"SELECT leased_tag FROM {PARTITION}{dialect.using('vtrr_partition_tag')} "
        f"WHERE queue = %s AND period = {_PERIOD}"
    )
    current = f"({tags} ORDER BY leased_tag DESC LIMIT 1)"
    # Overlapping leases can join at once, so that none sees the count reach ROUND_SIZE. If all tags
    # are still equal, the next member must take the round's first step.
    count = (
        f"CASE WHEN COUNT(*) >= {ROUND_SIZE} AND MIN(leased_tag) = MAX(leased_tag) "
        f"THEN {ROUND_SIZE - 1} ELSE COUNT(*) END"
    )
    # With the condition inside the subquery, MariaDB would read every partition.
    members = (
        f"SELECT {count} FROM ({tags} ORDER BY leased_tag DESC LIMIT {2 * ROUND_SIZE}) latest "
        f"WHERE leased_tag >= NULLIF({current}, 0) * {round_start(1.0)!r}"
    )
    return f"{_PERIOD}, {current}, ({members})"


def next_tag(
    cursor: Cursor, queue: str, locked: Sequence[PartitionRow], above: float = -sys.float_info.max
) -> float:
    """Return the lowest virtual time ``above`` a value of any waiting partition, or infinity.

    This leaves out the ``locked`` partitions, whose new times the caller hasn't saved yet.
    """
    rows = cursor.rows(
        f"SELECT virtual_time FROM {PARTITION}{cursor.dialect.using('vtrr_partition_next')} "
        "WHERE queue = %s AND eligible = %s AND virtual_time > %s "
        f"AND id + 0 NOT IN ({list_seqs(row.id for row in locked)}) ORDER BY virtual_time LIMIT 1",
        [queue, True, above],
    )
    return float(rows[0][0]) if rows else math.inf
