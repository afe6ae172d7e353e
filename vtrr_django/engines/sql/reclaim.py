"""Reclaim expired leases, promote due jobs, and reactivate partitions after a crash.

Reclaimed jobs go to the end of their partition's backlog, one microsecond apart so that they keep
their order.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import partial

from vtrr_django.domain.attempts import append_attempt
from vtrr_django.domain.config import QueueConfig
from vtrr_django.domain.job import Reclaimed
from vtrr_django.engines.sql.cursor import Cursor
from vtrr_django.engines.sql.heads import HeadScan
from vtrr_django.engines.sql.history import ENDED_COLUMNS, EndedJob, History, timeout_failure
from vtrr_django.engines.sql.lookups import delete_jobs, update_each
from vtrr_django.engines.sql.models import CLEAR_LEASE, JOB, LEASED, NOT_ACTIVATED, READY
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.promote import Promoter
from vtrr_django.engines.sql.store import Store


@dataclass
class Reclaimer:
    """Makes one queue's due, expired and stranded jobs available to workers."""

    name: str
    config: QueueConfig
    store: Store
    partitions: Partitions
    history: History

    def __post_init__(self) -> None:
        self._promoter = Promoter(self.name)
        self._ready = HeadScan(self.name, READY)

    def promote(self, limit: int) -> None:
        """Make about ``limit`` due jobs ready."""
        self.partitions.refresh(self.store.transact(partial(self._promoter.promote, limit=limit)))

    def reclaim(self, cursor: Cursor, limit: int) -> list[Reclaimed]:
        """Make up to ``limit`` jobs with expired leases ready, or fail them at ``MAX_TIMEOUTS``."""
        now = cursor.now()
        rows = cursor.rows(
            f"SELECT {ENDED_COLUMNS} FROM {JOB}{cursor.dialect.using('vtrr_job_lease')} "
            f"WHERE queue = %s AND lease_expires_at > {NOT_ACTIVATED} AND lease_expires_at <= %s "
            f"AND state = %s ORDER BY lease_expires_at, seq LIMIT %s{cursor.dialect.lock_skip}",
            [self.name, now, LEASED, limit],
        )
        jobs = [EndedJob(*row) for row in rows]
        for job in jobs:
            job.timeouts += 1
            if self.config.max_timeouts is not None and job.timeouts >= self.config.max_timeouts:
                job.ended_at, job.failure = now, timeout_failure(job)
            else:
                job.attempts = append_attempt(job.attempts, job.claimed_at, job.claimed_by, "")
        ready = [job for job in jobs if not job.failure]
        assignments = (
            f"state = {READY}, timeouts = timeouts + 1, scheduled_at = %s, attempts = %s, "
            + CLEAR_LEASE
        )
        rows = [(now + i, job.attempts, job.seq) for i, job in enumerate(ready)]
        update_each(cursor, assignments, rows)
        if failed := [job for job in jobs if job.failure]:
            delete_jobs(cursor, [job.seq for job in failed])
            self.history.record(cursor, failed)
        return [
            Reclaimed(
                job_id=job.id,
                partition_key=job.partition_key,
                task_name=job.task_name,
                timeouts=job.timeouts,
                dead=job.failure is not None,
            )
            for job in jobs
        ]

    def sweep(self) -> list[str]:
        """Refresh and return partitions that are wrongly inactive or have an old period's tag.

        Each call checks the next batch of partitions with ready jobs, using one index lookup each.
        """
        heads = self.store.call(self._ready.next)
        keys = self.partitions.outdated({head.partition_key for head in heads})
        self.partitions.refresh(keys)
        return keys
