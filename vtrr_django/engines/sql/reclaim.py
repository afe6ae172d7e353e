"""Reclaim expired leases, promote due jobs, and reactivate partitions after a crash.

Reclaimed and promoted jobs go to the end of their partition's backlog, one microsecond apart so
that they keep their order.
"""

from __future__ import annotations

from dataclasses import dataclass

from vtrr_django.domain.attempts import append_attempt
from vtrr_django.domain.config import QueueConfig
from vtrr_django.domain.job import Reclaimed
from vtrr_django.engines.sql.history import ENDED_COLUMNS, EndedJob, History, timeout_failure
from vtrr_django.engines.sql.models import (
    CLEAR_LEASE,
    JOB,
    LEASED,
    NOT_ACTIVATED,
    PARTITION,
    QUEUE,
    READY,
    SCHEDULED,
)
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.store import Cursor, Store

_SWEEP_BATCH = 500


@dataclass
class Reclaimer:
    """Makes one queue's due, expired and stranded jobs available to workers."""

    name: str
    config: QueueConfig
    store: Store
    partitions: Partitions
    history: History
    _sweep_after: str = ""

    def promote(self, limit: int) -> None:
        """Make up to ``limit`` due jobs ready."""

        def work(cursor: Cursor) -> set[str]:
            now = cursor.now()
            rows = cursor.rows(
                f"SELECT seq, partition_key FROM {JOB}{cursor.dialect.using('vtrr_job_due')} "
                "WHERE queue = %s AND state = %s AND scheduled_at <= %s "
                f"ORDER BY scheduled_at, seq LIMIT %s{cursor.dialect.lock_skip}",
                [self.name, SCHEDULED, now, limit],
            )
            cursor.run_each(
                f"UPDATE {JOB} SET state = %s, scheduled_at = %s WHERE seq = %s AND state = %s",
                [(READY, now + i, seq, SCHEDULED) for i, (seq, _) in enumerate(rows)],
            )
            return {key for _, key in rows}

        self.partitions.refresh(self.store.transact(work))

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
        cursor.run_each(
            f"UPDATE {JOB} SET state = %s, timeouts = timeouts + 1, scheduled_at = %s, "
            f"attempts = %s, {CLEAR_LEASE} WHERE seq = %s AND state = %s AND token = %s",
            [
                (READY, now + i, job.attempts, job.seq, LEASED, job.token)
                for i, job in enumerate(ready)
            ],
        )
        if failed := [job for job in jobs if job.failure]:
            cursor.delete(JOB, "seq", [job.seq for job in failed])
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
        cte, params = self._waiting_partitions_cte()
        rows = self.store.read(
            f"{cte} SELECT w.partition_key, p.eligible, p.paused, "
            f"p.period < (SELECT period FROM {QUEUE} WHERE queue = %s) FROM waiting w "
            f"LEFT JOIN {PARTITION} p ON p.queue = %s AND p.partition_key = w.partition_key "
            "WHERE w.partition_key IS NOT NULL ORDER BY w.partition_key",
            [*params, self.name, self.name],
        )
        self._sweep_after = rows[-1][0] if len(rows) >= _SWEEP_BATCH else ""
        inactive = [key for key, eligible, paused, _ in rows if not (eligible or paused)]
        keys = [key for key in inactive if self.partitions.needs_activation(key)]
        keys += [key for key, eligible, _, stale in rows if eligible and stale]
        self.partitions.refresh(keys)
        return keys

    def _waiting_partitions_cte(self) -> tuple[str, list[str | int]]:
        if self.store.dialect.skips_equal_keys:
            # MariaDB would scan every row at each step of the recursive query below.
            cte = f"""
                WITH waiting AS (
                    SELECT partition_key FROM {JOB} FORCE INDEX FOR GROUP BY (vtrr_job_line)
                    WHERE queue = %s AND state = %s AND partition_key >= %s
                    GROUP BY queue, state, partition_key
                    ORDER BY queue, state, partition_key LIMIT %s
                )
            """
            return cte, [self.name, READY, self._sweep_after, _SWEEP_BATCH]
        # The row comparison forces the right index, though the next row may be in another queue.
        # With equality filters, a planner without statistics expects one row and picks any index.
        step = f"""(
            SELECT CASE WHEN j.queue = %s AND j.state = %s THEN j.partition_key END
            FROM {JOB} j WHERE (j.queue, j.state, j.partition_key) {{}} (%s, %s, {{}})
            ORDER BY j.queue, j.state, j.partition_key LIMIT 1
        )"""
        cte = f"""
            WITH RECURSIVE waiting (partition_key, n) AS (
                SELECT {step.format(">=", "%s")}, 1
                UNION ALL
                SELECT {step.format(">", "waiting.partition_key")}, waiting.n + 1
                FROM waiting WHERE waiting.partition_key IS NOT NULL AND waiting.n < %s
            )
        """
        prefix: list[str | int] = [self.name, READY, self.name, READY]
        return cte, [*prefix, self._sweep_after, *prefix, _SWEEP_BATCH]
