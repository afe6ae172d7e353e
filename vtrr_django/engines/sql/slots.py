"""Count the worker slots that partitions hold, for ``COST="runtime"`` and ``RESERVE``.

Jobs prefetched for one slot have the same ``claimed_at``. ``RESERVE`` needs the queue's exact
total, so it reads every lease. ``COST="runtime"`` instead stores each partition's number in its
row, where an index finds the least loaded.

A crash or a worker with another ``COST`` can leave that number wrong. A lease recounts the
partitions that it compares, which soon corrects one that is too low. :func:`repair_slots` finds
those that are too high.
"""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Iterable, Sequence
from functools import partial
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.leasing.fairness import FRONT_SIZE
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.sql.partition_rows import COUNTED_SLOTS, PartitionRow, save_partitions
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models.tables import JOB, LEASED, NOT_ACTIVATED, PARTITION

_REPAIR_CHUNK = 100

_CLAIMS = Lookup(JOB, "partition_key", "claimed_at, partition_key", f" AND state = {LEASED}")
_random = random.SystemRandom()  # A project may have seeded the shared generator.


class Held(NamedTuple):
    """The number of busy worker slots, in total and by partition key."""

    total: int
    by_key: Counter[str]


def read_held(cursor: Cursor, queue: str) -> Held:
    """Count the busy slots. This reads the leased jobs, but no waiting ones."""
    rows = cursor.rows(_leases(cursor), [queue])
    return Held(len({at for _, at in rows}), Counter(key for key, _ in set(rows)))


def _leases(cursor: Cursor) -> str:
    return (
        f"SELECT partition_key, claimed_at FROM {JOB}{cursor.dialect.using('vtrr_job_lease')} "
        f"WHERE queue = %s AND lease_expires_at > {NOT_ACTIVATED} ORDER BY lease_expires_at"
    )


def recount(cursor: Cursor, queue: str, rows: Iterable[PartitionRow]) -> None:
    """Correct the ``held_slots`` of these rows, without saving them.

    A large number is only checked by chance, so that on average no row costs more than
    ``COUNTED_SLOTS`` reads. In between, adding and subtracting slots keeps it close.
    """
    chosen = []
    for row in rows:
        if row.counted_slots is not None:
            row.held_slots = row.counted_slots
        elif row.held_slots <= COUNTED_SLOTS or _random.random() * row.held_slots <= COUNTED_SLOTS:
            chosen.append(row)
    _count(cursor, queue, chosen)


def _count(cursor: Cursor, queue: str, rows: Sequence[PartitionRow]) -> None:
    claims = set(_CLAIMS.rows(cursor, queue, [row.partition_key for row in rows]))
    counts = Counter(key for _, key in claims)
    for row in rows:
        row.held_slots = counts[row.partition_key]


def may_pass_front(front: Sequence[PartitionRow], slots: Sequence[int]) -> bool:
    """Return whether to look for less loaded tenants, because the first may all hold slots."""
    if len(front) < len(slots) + FRONT_SIZE - 1:
        return False  # No other partition is waiting.
    served_meanwhile = len(slots) - 1 if any(slots) else 0
    return sum(row.held_slots > 0 for row in front) + served_meanwhile >= FRONT_SIZE


def least_loaded(cursor: Cursor, queue: str, n: int) -> list[str]:
    """Return the next ``n`` waiting tenants without a slot, and the ``n`` least loaded others."""
    parts = [
        cursor.dialect.union_part.format(f"{_by_load(cursor, condition)} LIMIT {n:d}")
        for condition in ("<= 0", "> 0")
    ]
    return [key for key, _ in cursor.rows(" UNION ALL ".join(parts), [queue, True] * 2)]


def _by_load(cursor: Cursor, condition: str) -> str:
    return (
        "SELECT partition_key, held_slots "
        f"FROM {PARTITION}{cursor.dialect.using('vtrr_partition_load')} "
        f"WHERE queue = %s AND eligible = %s AND slots_per_share {condition} "
        "ORDER BY slots_per_share, virtual_time, head_id"
    )


def for_reserve(cursor: Cursor, queue: str, n: int, held: Held) -> tuple[list[str], list[str]]:
    """Return the next ``n`` tenants that may use a reserved slot, and the busy ones they pass."""
    rows = cursor.rows(
        f"SELECT partition_key FROM {PARTITION}{cursor.dialect.using('vtrr_partition_next')} "
        "WHERE queue = %s AND eligible = %s ORDER BY virtual_time, head_id LIMIT %s",
        [queue, True, n + len(held.by_key)],
    )
    idle: list[str] = []
    skipped: list[str] = []
    for (key,) in rows:
        (skipped if key in held.by_key else idle).append(key)
        if len(idle) == n:
            break
    return idle, skipped


class _Slots(NamedTuple):
    held_slots: int
    slots_per_share: float
    id: int


def repair_slots(store: Store, queue: str, stuck: StuckPartitions) -> None:
    """Correct the stored slots that are too high, which would hide a partition from leases."""

    def correct(cursor: Cursor, keys: Sequence[str]) -> None:
        rows, _ = stuck.lock(cursor, keys)
        _count(cursor, queue, rows)
        save_partitions(
            cursor, [_Slots(row.held_slots, row.slots_per_share, row.id) for row in rows]
        )

    for keys in chunked(store.call(partial(_too_high, queue=queue)), _REPAIR_CHUNK):
        store.transact(partial(correct, keys=keys), durable=False)


def _too_high(cursor: Cursor, queue: str) -> list[str]:
    # With two queries, a job that ends between them would look like a wrong number.
    rows = cursor.rows(
        f"SELECT *, 0 FROM ({_by_load(cursor, '> 0')}) loads "
        f"UNION ALL SELECT *, 1 FROM ({_leases(cursor)}) leases",
        [queue, True, queue],
    )
    held = Counter(key for key, _, is_lease in set(rows) if is_lease)
    return sorted(key for key, slots, is_lease in rows if not is_lease and slots > held[key])
