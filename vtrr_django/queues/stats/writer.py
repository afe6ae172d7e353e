"""Save counters, per-minute samples and worker activity to the database."""

from __future__ import annotations

import json
import random
import time
import zlib
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from datetime import datetime, timedelta
from typing import Any, Final, TypeVar

from vtrr_django.db.cursor import Cursor, Row, placeholders
from vtrr_django.db.fields import from_microseconds, to_microseconds
from vtrr_django.db.store import SHORT_TIMEOUT, Store, lock_timeout
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.stats.breakdowns import add_tasks, add_tenants, merged
from vtrr_django.queues.stats.counts import COUNTERS, Counts
from vtrr_django.queues.stats.pruning import trim
from vtrr_django.queues.stats.statements import (
    ADD_ATTEMPT,
    ADD_MINUTE,
    MICROSECOND,
    SAMPLE_MINUTE,
    SAVE_WORKERS,
    TOTALS,
)

T = TypeVar("T")

MINUTE: Final = timedelta(minutes=1)
TENANT_STEP: Final = timedelta(minutes=5)

TOP_BACKLOGS: Final = 10
"""The number of tenants whose backlog is sampled each minute."""

RECLAIM_RESOLUTION: Final = timedelta(seconds=30)
"""How often the time of the last reclaim is updated on an idle queue."""

ERASURE_MEMORY: Final = timedelta(minutes=10)
"""How long the counts that a process has not saved yet are checked for an erased tenant."""

_LOCK_TIMEOUT, _MAX_POLL_INTERVAL = 5.0, 0.02
"""The seconds to wait for another writer, in total and between attempts."""


def floor(timestamp: datetime, step: timedelta) -> datetime:
    """Round a timestamp down to a multiple of ``step``."""
    return from_microseconds(_floor(to_microseconds(timestamp), step))


def _floor(microseconds: int, step: timedelta) -> int:
    return microseconds - microseconds % (step // MICROSECOND)


def _checksum(partition_key: str) -> str:
    """Return a text that is too short to identify a tenant."""
    return f"{zlib.crc32(partition_key.encode(errors='replace')):x}"


def _recent_erasures(stored: str | None, now: int) -> dict[str, int]:
    oldest = now - ERASURE_MEMORY // MICROSECOND
    return {name: at for name, at in json.loads(stored or "{}").items() if at > oldest}


@dataclass(frozen=True, kw_only=True, slots=True)
class StatsReport:
    """One process's counts since its last save.

    ``holding`` counts current leases by worker id. ``worker_id`` is the reporting worker, if any,
    and ``beat`` is whether Celery beat triggered the report.
    """

    counted: Counts
    holding: Mapping[str, int]
    worker_id: str = ""
    beat: bool = False

    def worker_rows(self, queue: str, now: int) -> list[Row]:
        """Return the values for ``SAVE_WORKERS``."""
        leases = {self.worker_id: 0} if self.worker_id else {}
        leases |= self.counted.workers
        return [
            (queue, worker_id, n, now, self.holding.get(worker_id, 0), now if n else None, now)
            for worker_id, n in sorted(leases.items())
        ]


class Writer:
    """Saves one queue's statistics in the database that has its history."""

    def __init__(self, name: str, store: Store) -> None:
        self.name = name
        self.store = store

    def add(self, report: StatsReport) -> int | None:
        """Save a report, or raise StoreUnavailable and save nothing.

        Return the current minute to the one caller that should sample it, and None to the others.
        """
        self.store.lock_for_writing()
        if report.counted.is_idle and not report.beat and self._add_idle(report):
            return None
        minute, needs_sample = self._transact_when_unlocked(
            lambda cursor: self._add(cursor, report), _LOCK_TIMEOUT
        )
        return minute if needs_sample else None

    def _transact_when_unlocked(self, work: Callable[[Cursor], T | None], seconds: float) -> T:
        """Repeat a transaction while ``work`` returns None because the totals row is locked.

        Polling avoids blocking forever on a process that was suspended while holding the lock.
        """
        deadline = time.monotonic() + seconds
        while True:
            # A database crash loses no more counts than a process crash would.
            found = self.store.transact(work, durable=False)
            if found is not None:
                return found
            if time.monotonic() >= deadline:
                raise StoreUnavailable(
                    f"Timed out after {seconds:g} s waiting for another process to save "
                    f"statistics for queue {self.name}."
                )
            time.sleep(random.uniform(0.0, _MAX_POLL_INTERVAL))  # noqa: S311 - spreads writers only

    def record_resume(self) -> None:
        """Record that waiting jobs were unblocked. Raise StoreUnavailable after a short wait."""
        with lock_timeout(SHORT_TIMEOUT):
            self._transact_when_unlocked(self._save_resumed, SHORT_TIMEOUT)

    def _save_resumed(self, cursor: Cursor) -> bool | None:
        row = self._lock(cursor)
        if row is None:
            return None
        cursor.run(f"UPDATE {TOTALS} SET resumed_at = %s WHERE queue = %s", [row[0], self.name])
        return True

    def record_erasure(self, partition_key: str) -> None:
        """Keep all processes from saving what they have counted for a tenant until now."""

        def save(cursor: Cursor) -> bool | None:
            if (row := self._lock(cursor)) is None:
                return None
            now, *_, stored = row
            erased = _recent_erasures(stored, now) | {_checksum(partition_key): now}
            self._update_totals(cursor, Counts(), {"erased": json.dumps(erased)})
            return True

        self._transact_when_unlocked(save, _LOCK_TIMEOUT)

    def claim_pruning(self, seconds: float) -> bool:
        """Return True to one caller in each period of ``seconds``, which should then prune."""

        def claim(cursor: Cursor) -> int:
            if (row := self._lock(cursor)) is None:
                return 0
            return cursor.run(
                f"UPDATE {TOTALS} SET pruned_at = %s "
                "WHERE queue = %s AND ABS(%s - COALESCE(pruned_at, 0)) >= %s",
                [row[0], self.name, row[0], seconds * 1_000_000],
            )

        return bool(self.store.transact(claim, durable=False))

    def _add_idle(self, report: StatsReport) -> bool:
        """Record only the workers, without locking the totals. Return False if more is needed."""
        dialect = self.store.dialect
        rows = self.store.read(
            f"SELECT {dialect.clock}, sampled_at, reclaimed_at FROM {TOTALS} WHERE queue = %s",
            [*dialect.clock_params(), self.name],
        )
        if not rows:
            return False
        now, sampled_at, reclaimed_at = rows[0]
        reclaim_is_recent = (
            reclaimed_at is not None and now - reclaimed_at < RECLAIM_RESOLUTION // MICROSECOND
        )
        if is_unsampled(now, sampled_at) or (report.counted.reclaim_ran and not reclaim_is_recent):
            return False
        self.store.call(lambda cursor: SAVE_WORKERS.run(cursor, report.worker_rows(self.name, now)))
        return True

    def _add(self, cursor: Cursor, report: StatsReport) -> tuple[int, bool] | None:
        """Return the minute and whether it needs a sample, or None if the totals are locked."""
        # Read before the database's clock, or a slow save would date its attempts too early.
        local_now = time.monotonic()
        row = self._lock(cursor)
        if row is None:
            return None
        now, sampled_at, waits, runs, stored_erasures = row
        counted, minute = report.counted, _floor(now, MINUTE)
        if erased := _recent_erasures(stored_erasures, now):
            since = now - round((local_now - counted.since) * 1_000_000)
            counted = counted.without(lambda key: erased.get(_checksum(key), 0) >= since)
        needs_sample = is_unsampled(now, sampled_at)
        values: dict[str, Any] = {
            "waits": merged(waits, counted.waits) if counted.waits else None,
            "runs": merged(runs, counted.runs) if counted.runs else None,
            "leased_at": now if counted.leases else None,
            "reclaimed_at": now if counted.reclaim_ran else None,
            "beat_at": now if report.beat else None,
            "unknown_at": now if counted.unknown_task else None,
            "sampled_at": minute if needs_sample else None,
            "erased": "" if stored_erasures and not erased else None,
        }
        self._update_totals(cursor, counted, values)
        counters = (counted.leases, counted.completed, counted.failed, counted.reclaimed)
        if any(counters):
            ADD_MINUTE.run(cursor, [(self.name, minute, *counters, "")])
        if counted.tenants:
            add_tenants(cursor, self.name, _floor(now, TENANT_STEP), now, counted.tenants)
        if counted.tasks:
            add_tasks(cursor, self.name, _floor(now, TENANT_STEP), counted.tasks)
        self._add_attempts(cursor, now, local_now, counted)
        SAVE_WORKERS.run(cursor, report.worker_rows(self.name, now))
        return minute, needs_sample

    def _lock(self, cursor: Cursor) -> Row | None:
        """Lock and return the queue's totals, or return None if another writer has them."""
        dialect = cursor.dialect
        columns = f"{dialect.clock}, sampled_at, waits, runs, erased"
        select = f"SELECT {columns} FROM {TOTALS} WHERE queue = %s"

        def found(lock: str) -> list[Row]:
            return cursor.rows(select + lock, [*dialect.clock_params(), self.name])

        rows = found(dialect.lock_skip)
        if not rows and not found(""):
            self._create_totals(cursor)
            rows = found(dialect.lock_skip)
        return rows[0] if rows else None

    def _create_totals(self, cursor: Cursor) -> None:
        dialect, columns = cursor.dialect, ("queue", *COUNTERS, "waits", "runs")
        cursor.run(
            f"{dialect.insert_new} {TOTALS} ({', '.join(columns)}) "
            f"VALUES {placeholders(columns)}{dialect.ignore_conflict.format(key='queue')}",
            [self.name, *(0 for _ in COUNTERS), "", ""],
        )

    def _update_totals(self, cursor: Cursor, counted: Counts, values: Mapping[str, Any]) -> None:
        counts = {name: n for name in COUNTERS if (n := getattr(counted, name))}
        known = {column: value for column, value in values.items() if value is not None}
        changes = [
            *(f"{name} = {name} + %s" for name in counts),
            *(f"{name} = %s" for name in known),
        ]
        if changes:
            cursor.run(
                f"UPDATE {TOTALS} SET {', '.join(changes)} WHERE queue = %s",
                [*counts.values(), *known.values(), self.name],
            )

    def _add_attempts(self, cursor: Cursor, now: int, local_now: float, counted: Counts) -> None:
        """Save failed attempts, converting their times to the database's clock."""
        cursor.run_each(
            ADD_ATTEMPT,
            [
                (
                    *(self.name, attempt.job_id, now - round((local_now - attempt.at) * 1_000_000)),
                    *(attempt.worker_id, attempt.error_class[:255], attempt.reason),
                )
                for attempt in (*counted.attempts, *counted.message_retries)
            ],
        )

    def save_sample(
        self, minute: int, stats: QueueStats, busiest: Iterable[PartitionStats]
    ) -> None:
        """Save a minute's queue depth and delete expired statistics."""
        waiting = {tenant.partition_key: tenant.ready for tenant in busiest if tenant.ready}
        gauges = (stats.ready, stats.scheduled, stats.leased, stats.oldest_wait_seconds)
        row = (self.name, minute, *gauges, json.dumps(waiting), 0, 0, 0, 0)
        # Autocommit keeps a suspended process from holding the lock.
        self.store.call(lambda cursor: SAMPLE_MINUTE.run(cursor, [row]))
        self.store.transact(lambda cursor: trim(cursor, self.name), durable=False)


def is_unsampled(now: int, sampled_at: int | None) -> bool:
    """Return whether this minute has not been sampled yet.

    A sample from the next minute comes from a faster writer. A later one means the clock went back.
    """
    minute = _floor(now, MINUTE)
    return sampled_at is None or not minute <= sampled_at <= minute + MINUTE // MICROSECOND
