"""Read, lock and save partition rows, and read the queue's virtual time."""

from __future__ import annotations

import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, fields
from functools import cache
from operator import attrgetter
from typing import Any, NamedTuple

from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import Cursor, placeholders
from vtrr_django.db.store import Conflict
from vtrr_django.domain.leasing.fairness import FIRST_TAG
from vtrr_django.domain.leasing.limits import TenantLimits
from vtrr_django.engines.shared.lookups import Lookup, list_seqs
from vtrr_django.models.tables import JOB, LEASED, PARTITION

COUNTED_SLOTS = 32
"""A partition with up to this many slots is recounted each time."""


class PartitionUpdate(NamedTuple):
    """The new values of the partition columns that leasing changes, for the row ``id``.

    ``eligible`` means that it can run a job, and ``head_`` describes its next one. ``period``
    counts resets of virtual time, ``leased_tag`` is the virtual time of its last round,
    ``empty_at`` tracks its rate's token bucket, and ``quick`` means that its last job was short.
    """

    eligible: bool
    at_limit: bool
    head_id: str
    head_precedence: int
    virtual_time: float
    leased_tag: float
    period: int
    empty_at: int | None
    blocked_until: int | None
    quick: bool | None
    held_slots: int
    slots_per_share: float
    id: int  # It is last, because it is the parameter of the WHERE clause.


@dataclass(slots=True)
class PartitionRow(TenantLimits):
    """A tenant's row in the partition table. The defaults are those of a new one.

    An operator's ``share`` overrides the ``declared_share`` from ``SHARES``. ``leased_tag`` is the
    virtual time of its last round. Virtual times only count while ``period`` equals the queue's
    reset counter. ``quick`` means that its last job was short, and ``eligible`` that it can run.
    ``counted_slots`` is the correct value of ``held_slots``, if the query has counted them.
    """

    id: int = 0
    partition_key: str = ""
    share: float | None = None
    declared_share: float = 1.0
    period: int = 0
    virtual_time: float = 0.0
    leased_tag: float = 0.0
    quick: bool | None = None
    held_slots: int = 0
    counted_slots: int | None = None
    paused: bool = False
    eligible: bool = False

    @property
    def effective_share(self) -> float:
        return self.declared_share if self.share is None else self.share

    @property
    def slots_per_share(self) -> float:
        return self.held_slots / self.effective_share

    def update(
        self, head: tuple[str, int] | None, full: bool, period: int, blocked: int | None = None
    ) -> PartitionUpdate:
        """Return the column values to save, without saving them.

        ``head`` is the next job's id and negated priority, ``full`` means at the concurrency limit,
        ``period`` counts virtual time resets, and ``blocked`` is when to check the rate again.
        """
        head_id, head_precedence = head or ("", 0)
        full = full or blocked is not None
        return PartitionUpdate(
            eligible=head is not None and not full,
            at_limit=head is not None and full,
            head_id=head_id,
            head_precedence=head_precedence,
            virtual_time=self.virtual_time,
            leased_tag=self.leased_tag,
            period=period,
            empty_at=self.empty_at,
            blocked_until=None if head is None else blocked,
            quick=self.quick,
            held_slots=self.held_slots,
            slots_per_share=self.slots_per_share,
            id=self.id,
        )


_NOT_COUNTED = "NULL AS counted_slots"
_COUNTED = (
    f"CASE WHEN held_slots <= {COUNTED_SLOTS} THEN (SELECT COUNT(DISTINCT claimed_at) "
    f"FROM {JOB} j FORCE INDEX (vtrr_job_line) WHERE j.queue = {PARTITION}.queue "
    f"AND j.state = {LEASED} AND j.partition_key = {PARTITION}.partition_key) END"
)

PARTITION_COLUMNS = ", ".join(column.name for column in fields(PartitionRow)).replace(
    "counted_slots", _NOT_COUNTED
)

BY_KEY = Lookup(PARTITION, "partition_key", PARTITION_COLUMNS)
_LEASED_COUNTS = Lookup(
    JOB, "partition_key", "partition_key, COUNT(*)", f" AND state = {LEASED}", group=True
)

_SAVED = [name for name in PartitionUpdate._fields if name != "id"]
_saved_values = attrgetter(*_SAVED)
_NEW = Table(
    PARTITION,
    ["queue", "paused", "partition_key", "declared_share", *_SAVED],
    key="queue, partition_key",
)


def current_virtual_time(cursor: Cursor, queue: str, period: int) -> float:
    """Return the queue's virtual time, the highest ``leased_tag``. ``period`` counts its resets."""
    rows = cursor.rows(
        f"SELECT leased_tag FROM {PARTITION}{cursor.dialect.using('vtrr_partition_tag')} "
        "WHERE queue = %s AND period = %s ORDER BY leased_tag DESC LIMIT 1",
        [queue, period],
    )
    return max(FIRST_TAG, rows[0][0] if rows else 0.0)


def with_counted_slots(cursor: Cursor, columns: str) -> str:
    """Make a query count the partitions' slots. On MySQL, that saves a round trip under a lock."""
    return columns.replace(_NOT_COUNTED, _COUNTED) if cursor.dialect.hints else columns


def lock_partitions(
    cursor: Cursor, queue: str, keys: Sequence[str], columns: str = PARTITION_COLUMNS
) -> list[PartitionRow]:
    """Lock and return the partitions that exist."""
    lookup = BY_KEY._replace(columns=columns, lock=cursor.dialect.lock_wait)
    return [PartitionRow(*row) for row in lookup.rows(cursor, queue, keys)]


def save_partitions(cursor: Cursor, rows: Sequence[Any]) -> None:
    """Update locked partitions, given named tuples of columns that end with ``id``."""
    if not rows:
        return
    names = rows[0]._fields[:-1]
    if len(rows) <= (1 if cursor.dialect.hints else 2) or cursor.dialect.serial:
        cursor.run_each(_update(names), rows)
    elif cursor.dialect.json_rows:
        objects = [row._asdict() for row in rows]
        cursor.run(
            f"UPDATE {PARTITION} p SET {', '.join(f'{name} = new.{name}' for name in names)} "
            f"FROM json_populate_recordset(NULL::{PARTITION}, %s::json) new "
            "WHERE p.id = new.id AND p.id = ANY(%s::bigint[])",  # The array lets it use the index.
            [json.dumps(objects), "{" + list_seqs(row.id for row in rows) + "}"],
        )
    else:  # MySQL's drivers would send one statement for each row.
        first = "SELECT " + ", ".join(f"%s AS {name}" for name in rows[0]._fields)
        others = f" UNION ALL SELECT {placeholders(rows[0])[1:-1]}" * (len(rows) - 1)
        cursor.run(
            f"UPDATE ({first}{others}) saved STRAIGHT_JOIN {PARTITION} p FORCE INDEX (PRIMARY) "
            f"ON p.id = saved.id SET {', '.join(f'p.{name} = saved.{name}' for name in names)}",
            [value for row in rows for value in row],
        )


@cache
def _update(names: tuple[str, ...]) -> str:
    return f"UPDATE {PARTITION} SET {', '.join(f'{name} = %s' for name in names)} WHERE id = %s"


def save_or_create(
    cursor: Cursor, queue: str, rows: Sequence[PartitionRow], updates: Sequence[PartitionUpdate]
) -> None:
    """Save each partition's update, and insert the rows whose id is 0."""
    saved, new = [], []
    for row, update in zip(rows, updates, strict=True):
        if row.id:
            saved.append(update)
        else:
            values = _saved_values(update)
            new.append((queue, False, row.partition_key, row.declared_share, *values))
    save_partitions(cursor, saved)
    if insert_rows(cursor, [_NEW], new) < len(new):
        raise Conflict("Another transaction added the same tenant.")


def leased_counts(cursor: Cursor, queue: str, keys: Iterable[str]) -> dict[str, int]:
    """Count each partition's leased jobs. Partitions without any are omitted."""
    return dict(_LEASED_COUNTS.rows(cursor, queue, keys))
