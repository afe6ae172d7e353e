"""Reclaim expired leases, promote due jobs, and reactivate partitions after a crash.

Reclaimed jobs go to the end of their partition's backlog, a microsecond apart to stay in order.
"""

from __future__ import annotations

import time
from collections.abc import Container, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import starmap

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.attempts import append_attempt
from vtrr_django.domain.job import LEASE_TIMEOUT, Expiry, Reclaimed
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.shared.history import (
    ENDED_COLUMNS,
    EndedJob,
    Failure,
    History,
    timeout_failure,
)
from vtrr_django.engines.shared.lookups import Lookup, delete_jobs, update_all, update_each
from vtrr_django.engines.sql.heads import HeadScan
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.promote import Promoter
from vtrr_django.models.tables import CLEAR_LEASE, JOB, LEASED, NOT_ACTIVATED, READY


@dataclass
class Reclaimer:
    """Makes due jobs ready, reclaims leases, and fixes partition rows that hide ready jobs."""

    name: str
    config: QueueConfig
    store: Store
    partitions: Partitions
    history: History

    def __post_init__(self) -> None:
        self._promoter = Promoter(self.name)
        self._ready = HeadScan(self.name, READY)

    def promote(self, limit: int) -> None:
        self.partitions.refresh(self.store.transact(partial(self._promoter.promote, limit=limit)))

    def reclaim(self, cursor: Cursor, limit: int, deadline: float) -> list[Reclaimed]:
        """Make up to ``limit`` jobs with expired leases ready, or fail them at ``MAX_TIMEOUTS``."""
        now = cursor.now()
        if time.monotonic() > deadline:
            return []
        rows = cursor.rows(
            f"SELECT stopping_token, {ENDED_COLUMNS} "
            f"FROM {JOB}{cursor.dialect.using('vtrr_job_lease')} "
            f"WHERE queue = %s AND lease_expires_at > {NOT_ACTIVATED} AND lease_expires_at <= %s "
            f"AND state = %s ORDER BY lease_expires_at, seq LIMIT %s{cursor.dialect.lock_skip}",
            [self.name, now, LEASED, limit],
        )
        stopping = {row[0] for row in rows if row[0]}
        return self._time_out(cursor, [(EndedJob(*row[1:]), None) for row in rows], now, stopping)

    def grant_grace(self, cursor: Cursor, seconds: float, since: float) -> None:
        """Make leases last ``seconds`` from now, unless they expired before monotonic ``since``."""
        now = cursor.now()
        start, until = now - round((time.monotonic() - since) * 1e6), now + round(seconds * 1e6)
        rows = cursor.rows(
            f"SELECT seq FROM {JOB}{cursor.dialect.using('vtrr_job_lease')} "
            "WHERE queue = %s AND lease_expires_at > %s AND lease_expires_at < %s "
            "AND COALESCE(grace_until, 0) <> lease_expires_at "
            f"ORDER BY lease_expires_at{cursor.dialect.lock_skip}",
            [self.name, start, until],
        )
        seqs = [seq for (seq,) in rows]
        update_all(cursor, "lease_expires_at = %s, grace_until = %s", [until, until], seqs)

    def leases_with_prefix(self, cursor: Cursor, prefix: str) -> dict[str, str]:
        rows = cursor.rows(
            f"SELECT token, id FROM {JOB}{cursor.dialect.using('vtrr_job_lease')} "
            f"WHERE queue = %s AND lease_expires_at > {NOT_ACTIVATED} "
            f"AND SUBSTR(token, 1, {len(prefix)}) = %s ORDER BY lease_expires_at",
            [self.name, prefix],
        )
        return dict(rows)

    def expire(self, cursor: Cursor, expiries: Sequence[Expiry]) -> list[Reclaimed]:
        lock = cursor.dialect.lock_wait
        leased = Lookup(JOB, "id", ENDED_COLUMNS, f" AND state + 0 = {LEASED}", lock=lock)
        rows = leased.rows(cursor, self.name, [expiry.job_id for expiry in expiries])
        jobs = {(job.id, job.token): job for job in starmap(EndedJob, rows)}
        leases = [
            (job, expiry)
            for expiry in expiries
            if (job := jobs.pop((expiry.job_id, expiry.token), None))
        ]
        return self._time_out(cursor, leases, cursor.now())

    def _time_out(
        self,
        cursor: Cursor,
        leases: Sequence[tuple[EndedJob, Expiry | None]],
        now: int,
        stopping: Container[str] = (),
    ) -> list[Reclaimed]:
        """Make locked jobs ready again or fail them. An expiry of None means a lease timed out."""
        limit = self.config.max_timeouts
        rows: list[tuple[int, int, str, int]] = []
        for job, expiry in leases:
            counts = job.token not in stopping
            job.timeouts += counts
            blamed = counts and (expiry is None or bool(expiry.reason))
            if blamed and limit is not None and job.timeouts >= limit:
                job.ended_at, job.failure = now, _failure(job, expiry)
            else:
                log = append_attempt(job.attempts, job.claimed_at, job.claimed_by, "")
                position = now + len(rows) if blamed else job.scheduled_at
                rows.append((job.timeouts, position, log, job.seq))
        assignments = (
            f"state = {READY}, timeouts = %s, scheduled_at = %s, attempts = %s, "
            f"postponement = NULL, {CLEAR_LEASE}"
        )
        update_each(cursor, assignments, rows)
        if failed := [job for job, _ in leases if job.failure]:
            delete_jobs(cursor, [job.seq for job in failed])
            self.history.record(cursor, failed)
        return [
            Reclaimed(
                job_id=job.id,
                partition_key=job.partition_key,
                task_name=job.task_name,
                timeouts=job.timeouts,
                dead=job.failure is not None,
                reason=job.failure.reason if job.failure else "",
                worker_id=job.claimed_by or "",
                weight=job.weight,
            )
            for job, _ in leases
        ]

    def sweep(self) -> list[str]:
        """Fix and return the next partitions whose rows don't reflect that they have ready jobs."""
        heads = self.store.call(self._ready.next)
        keys = self.partitions.outdated({head.partition_key for head in heads})
        self.partitions.refresh(keys)
        return keys


def _failure(job: EndedJob, expiry: Expiry | None) -> Failure:
    if expiry is None:
        return timeout_failure(job.timeouts, job.claimed_by)
    return Failure(expiry.reason, LEASE_TIMEOUT, expiry.traceback)
