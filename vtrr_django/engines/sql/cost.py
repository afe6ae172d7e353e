"""Charge partitions for run time (``COST="runtime"``)."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from operator import attrgetter
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.domain.leasing.fairness import QUICK_SECONDS, UNCONTESTED, after_run
from vtrr_django.engines.shared.history import EndedJob
from vtrr_django.engines.sql.partition_rows import PartitionRow, save_partitions
from vtrr_django.engines.sql.queue_lock import Front
from vtrr_django.engines.sql.queue_time import QueueTime
from vtrr_django.engines.sql.slots import recount


class _Charged(NamedTuple):
    virtual_time: float
    leased_tag: float
    quick: bool | None
    held_slots: int
    slots_per_share: float
    id: int


_charged_values = attrgetter(*_Charged._fields)


def is_contested(job: EndedJob, front: Front) -> bool:
    """Return whether another partition was waiting when the job started, and one is waiting now."""
    return job.charged != UNCONTESTED and bool(front.waiting - {job.partition_key})


def free_slots(
    cursor: Cursor, queue: str, rows: Sequence[PartitionRow], jobs: Sequence[EndedJob]
) -> None:
    """Update the ``held_slots`` of the partitions in which these jobs have ended."""
    freed = Counter(key for key, _ in {(job.partition_key, job.claimed_at) for job in jobs})
    for row in rows:
        row.held_slots -= freed[row.partition_key]
    recount(cursor, queue, rows)


def charge(
    cursor: Cursor, front: Front, rows: Sequence[PartitionRow], jobs: Sequence[EndedJob]
) -> None:
    """Add the jobs' run times to the virtual times of their locked partitions, and save those.

    If no other partition is waiting, the queue's virtual time advances too, so the tenant loses no
    turns. Otherwise, a job that started while no other partition was waiting is not charged.
    """
    by_key, time = {row.partition_key: row for row in rows}, QueueTime(front.virtual_time)
    for job in jobs:
        row, is_alone = by_key.get(job.partition_key), front.waiting <= {job.partition_key}
        if row is None or not (is_alone or is_contested(job, front)):
            continue
        seconds = job.runtime - max(0.0, job.charged)
        row.virtual_time, current = after_run(
            row.virtual_time, seconds, job.runtime, row.effective_share, time.current
        )
        if job.runtime:
            row.quick = job.runtime < QUICK_SECONDS
        time.advance(row, row.virtual_time if is_alone else current)
    save_partitions(cursor, [_Charged(*_charged_values(row)) for row in rows])
