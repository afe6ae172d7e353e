"""Charge partitions for run time (``COST="runtime"``)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.domain.leasing.fairness import QUICK_SECONDS, UNCONTESTED, after_run
from vtrr_django.engines.sql.history import EndedJob
from vtrr_django.engines.sql.partition_rows import PartitionRow, save_partitions
from vtrr_django.engines.sql.queue_time import QueueTime
from vtrr_django.engines.sql.slots import Front
from vtrr_django.engines.sql.stuck import StuckPartitions


class _Times(NamedTuple):
    virtual_time: float
    leased_tag: float
    quick: bool | None
    id: int


def is_contested(job: EndedJob, front: Front) -> bool:
    """Return whether another partition was waiting when the job started, and one is waiting now."""
    return job.charged != UNCONTESTED and bool(front.waiting - {job.partition_key})


class Charges:
    """The run time of jobs that is not yet added to their partitions' virtual times.

    If no other partition is waiting, the queue's virtual time advances too, so the tenant loses no
    turns. Otherwise, a job that started while no other partition was waiting is not charged.
    """

    def __init__(self, front: Front, jobs: Sequence[EndedJob]) -> None:
        self._front = front
        self._jobs = [
            job for job in jobs if is_contested(job, front) or front.waiting <= {job.partition_key}
        ]
        self.keys = {job.partition_key for job in self._jobs}

    def apply(
        self,
        cursor: Cursor,
        stuck: StuckPartitions,
        locked: Sequence[PartitionRow] = (),
        time: QueueTime | None = None,
    ) -> None:
        """Add jobs' run times to their tenants' virtual times.

        A lease passes its ``time``, and the ``locked`` rows that it will save itself.
        """
        if not self._jobs:
            return
        rows = {row.partition_key: row for row in locked}
        others, _ = stuck.lock(cursor, sorted(self.keys - rows.keys()))
        rows |= {row.partition_key: row for row in others}
        if time is None or not locked:  # A lease reads the time along with those rows.
            time = QueueTime(self._front.virtual_time)
        for job in self._jobs:
            if row := rows.get(job.partition_key):
                seconds = job.runtime - max(0.0, job.charged)
                row.virtual_time, current = after_run(
                    row.virtual_time, seconds, job.runtime, row.effective_share, time.current
                )
                if job.runtime:
                    row.quick = job.runtime < QUICK_SECONDS
                time.advance(row, current if is_contested(job, self._front) else row.virtual_time)
        save_partitions(
            cursor, [_Times(row.virtual_time, row.leased_tag, row.quick, row.id) for row in others]
        )
