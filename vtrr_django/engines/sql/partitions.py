"""Partition rows: their settings, their eligibility for leasing, and the queue's busy period.

A partition is eligible (active) if it has a ready job, is not paused, and its limit and rate let a
job start. A lease checks a rate again at ``blocked_until``. The flag only changes under the row's
lock. Rows selected by key are locked in key order to avoid deadlocks.

An enqueue only inserts its job, and a later transaction activates the partition. In between, a
worker may find the partition empty and deactivate it. No job is stranded in an inactive partition,
because both sides check again after their own commit, so at least one sees the other.
``Reclaimer.sweep`` repairs what a crash between those steps leaves behind.

A busy period ends when no job is ready or leased. Virtual times from an earlier period are ignored,
so incrementing the number in the queue's row resets all partitions.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.procedures import Declined
from vtrr_django.db.store import Store
from vtrr_django.db.transactions import record_partition_locks
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.rates import MAX_REFILL, MAX_WAIT, Rate
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.engines.sql.eligibility import Eligibility
from vtrr_django.engines.sql.finish import FinishResult
from vtrr_django.engines.sql.heads import first_jobs
from vtrr_django.engines.sql.notify import Notifier
from vtrr_django.engines.sql.partition_rows import (
    BY_KEY,
    PartitionRow,
    current_virtual_time,
    leased_counts,
    lock_partitions,
    save_or_create,
)
from vtrr_django.engines.sql.procedures.calls import queue_procedures
from vtrr_django.engines.sql.slots import recount
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.exceptions import count_progress
from vtrr_django.models.tables import (
    JOB,
    JOB_ORDER,
    LEASED,
    NOT_ACTIVATED,
    PARTITION,
    QUEUE,
    READY,
    SCHEDULED,
)

REFRESH_CHUNK = 100
"""The number of partitions refreshed in one transaction. It limits how long locks are held."""

_INACTIVE = Lookup(
    PARTITION,
    "partition_key",
    "partition_key, at_limit AND blocked_until IS NULL",
    " AND NOT eligible",
)
_HEADS = Lookup(
    PARTITION,
    "partition_key",
    "partition_key, eligible, at_limit OR paused, head_precedence, declared_share",
)
_FLAGS = Lookup(
    PARTITION,
    "partition_key",
    "partition_key, eligible, paused OR (at_limit AND blocked_until IS NOT NULL), "
    f"in_flight_limit, declared_limit, period < (SELECT period FROM {QUEUE} WHERE queue = %s)",
)


@dataclass(slots=True)
class _Changes:
    """Partitions that a transaction created, made runnable or not, or found blocked by a rate.

    ``unknown_plans`` need their rate and limit looked up. ``period`` counts virtual time resets.
    """

    period: int
    created: list[str] = field(default_factory=list)
    activated: list[str] = field(default_factory=list)
    deactivated: list[str] = field(default_factory=list)
    blocked: list[str] = field(default_factory=list)
    unknown_plans: list[str] = field(default_factory=list)


class _Refreshed(NamedTuple):
    """Partitions that still need a share lookup, another refresh, or a rate and limit lookup."""

    created: Sequence[str]
    outdated: Sequence[str]
    unknown_plans: Sequence[str]


@dataclass
class Partitions:
    """Keeps one queue's partition rows consistent with its jobs."""

    name: str
    config: QueueConfig
    store: Store
    notifier: Notifier
    stuck: StuckPartitions
    shares_of: Callable[[Collection[str]], Mapping[str, float]]
    on_unknown_plans: Callable[[Collection[str]], None]
    seen_limit: bool = False
    """Whether this process has seen a concurrency limit. Until then, leases skip a query."""

    def __post_init__(self) -> None:
        self.procedures = queue_procedures(self.store, self.name, self.config)

    @property
    def uses_procedures(self) -> bool:
        """Whether to use the stored procedures, which can't skip partitions that stay locked."""
        return self.procedures.usable and not self.stuck.doubtful()

    def get(self, key: str) -> PartitionRow:
        """Read a partition without locking it. A missing row is returned with id 0."""
        rows = self.store.call(lambda cursor: BY_KEY.rows(cursor, self.name, [key]))
        return PartitionRow(*rows[0]) if rows else PartitionRow()

    def refresh(
        self,
        keys: Iterable[str],
        shares: Mapping[str, float] | None = None,
        refunds: Mapping[str, int] | None = None,
    ) -> None:
        """Save whether partitions can run a job. ``refunds`` (job weights) reduce virtual times."""
        shares, refunds = dict(shares or {}), dict(refunds or {})
        pending = sorted(set(keys))
        while pending:
            chunk, pending = pending[:REFRESH_CHUNK], pending[REFRESH_CHUNK:]
            owed = {key: refunds.pop(key) for key in chunk if key in refunds}
            pending += self._follow_up(self._refresh_chunk(chunk, shares, owed), shares)

    def changed_by_jobs(
        self, precedences: Mapping[str, int | None], shares: Mapping[str, float]
    ) -> list[str]:
        """Return the partitions whose next job or share an enqueue changed, without locking.

        ``precedences`` has the lowest negated priority of each partition's new ready jobs, or None.
        """
        rows = self.store.call(lambda cursor: _HEADS.rows(cursor, self.name, precedences))
        by_key = {key: values for key, *values in rows}
        changed = []
        for key, lowest in precedences.items():
            eligible, blocked, precedence, share = by_key.get(key, (False, False, 0, 1.0))
            same_head = lowest is None or blocked or (eligible and precedence <= lowest)
            if not same_head or shares.get(key, share) != share:
                changed.append(key)
        return changed

    def _refresh_chunk(
        self, keys: Sequence[str], shares: Mapping[str, float], refunds: Mapping[str, int]
    ) -> _Refreshed:
        has_waited = False
        if not refunds and self.uses_procedures:
            try:
                return self._call(keys, shares)
            except Declined as declined:
                has_waited = declined.has_waited
        # If the database crashes and loses this commit, the sweep repeats it, without refunds.
        work = partial(self._refresh_locked, keys=keys, shares=shares, refunds=refunds)
        changes = self.store.transact(work, durable=False, has_waited=has_waited)
        return _Refreshed(changes.created, self._recheck(changes), changes.unknown_plans)

    def _call(self, keys: Sequence[str], shares: Mapping[str, float]) -> _Refreshed:
        own, began = {key: shares[key] for key in keys if key in shares}, time.monotonic()
        request = {"keys": keys, "shares": own, "notify": self.notifier.is_due}
        reply = self.procedures.call("refresh_partitions", request, gives_up=True)
        if reply.pop("notified"):
            self.notifier.record_sent(began)
        return _Refreshed(**reply)

    def _follow_up(self, refreshed: _Refreshed, shares: dict[str, float]) -> list[str]:
        """Look up missing rates, limits and shares. Return the partitions to refresh again."""
        if refreshed.unknown_plans:
            self.on_unknown_plans(refreshed.unknown_plans)
        # The enqueuing process died before creating these rows, or they were just pruned.
        # SHARES may be project code, so it is called after the commit.
        if unknown := [key for key in refreshed.created if key not in shares]:
            shares.update(self.shares_of(unknown))
        return [*refreshed.outdated, *(key for key in unknown if shares.get(key, 1.0) != 1.0)]

    def configure(
        self,
        keys: Sequence[str],
        assignments: str,
        values: Sequence[Any],
        shares: Mapping[str, float],
    ) -> None:
        """Apply SQL ``assignments`` to partitions, and recompute whether they can run a job."""

        def work(cursor: Cursor) -> _Changes:
            rows, changes = self._lock(cursor, keys, shares, wait=True)
            if changes.created:
                new = [row for row in rows if not row.id]
                save_or_create(cursor, self.name, new, [row.update(None, False, 0) for row in new])
                rows = lock_partitions(cursor, self.name, keys)
            if assignments:
                sql = f"UPDATE {PARTITION} SET {assignments} WHERE id = %s"
                cursor.run_each(sql, [[*values, row.id] for row in rows])
            return self._refresh_locked(cursor, keys, {}, {})

        changes = self.store.transact(work)
        with count_progress(lambda: 1):
            self.refresh(self._recheck(changes))

    def before_lease(self, cursor: Cursor, finished: FinishResult) -> bool:
        """Update partitions that ``finished`` took below their limit, or that got jobs back.

        Return whether there were any.
        """
        inactive = _INACTIVE.rows(cursor, self.name, finished.freed) if self.seen_limit else []
        full = {key for key, at_limit in inactive if at_limit}
        if changed := sorted(full | finished.returned):
            self._refresh_locked(cursor, changed, {}, finished.refunds)
        return bool(changed)

    def after_finish(self, freed: set[str], *, still_busy: bool = False) -> None:
        """Unblock partitions whose leases ended. If the queue is idle, reset virtual times."""
        if not freed:
            return
        if inactive := self.store.call(lambda cursor: _INACTIVE.rows(cursor, self.name, freed)):
            self.refresh(key for key, at_limit in inactive if at_limit)
            if not still_busy:
                self.end_busy_period()

    def _refresh_locked(
        self,
        cursor: Cursor,
        keys: Sequence[str],
        shares: Mapping[str, float],
        refunds: Mapping[str, int],
    ) -> _Changes:
        """Lock these partitions, and save whether each can be leased from, and its next job.

        ``refunds`` has the weights of released jobs, which are taken off the virtual times.
        """
        rows, changes = self._lock(cursor, keys, shares)
        found = self._read_eligibility(cursor, rows, changes)
        if self.config.cost == "runtime":
            recount(cursor, self.name, [row for row in rows if row.held_slots])
        changes.activated = [key for key, one in found.items() if one.is_activated]
        changes.deactivated = [key for key, one in found.items() if one.is_deactivated]

        queue_time = 0.0
        if changes.activated:  # The others don't need this query.
            queue_time = current_virtual_time(cursor, self.name, changes.period)
        updates = [one.update(queue_time, refunds.get(key)) for key, one in found.items()]
        with self.stuck.creating(changes.created):
            save_or_create(cursor, self.name, rows, updates)
        return changes

    def _read_eligibility(
        self, cursor: Cursor, rows: list[PartitionRow], changes: _Changes
    ) -> dict[str, Eligibility]:
        """Read the next job of each locked partition, and whether a limit holds it back.

        Those that wait for a rate or for their plan are added to ``changes``.
        """
        heads = self._heads(cursor, [row.partition_key for row in rows if not row.paused])
        full = self._full(cursor, rows, heads)
        with_jobs = [row for row in rows if row.partition_key in heads]
        blocked = self._blocked(cursor, with_jobs, changes)
        found = {}
        for row in rows:
            key = row.partition_key
            found[key] = Eligibility(
                row, changes.period, heads.get(key), key in full, blocked.get(key)
            )
        return found

    def _full(self, cursor: Cursor, rows: list[PartitionRow], waiting: Collection[str]) -> set[str]:
        """Return those of the ``waiting`` partitions that are at their concurrency limit."""
        limits = {
            row.partition_key: limit
            for row in rows
            if (limit := row.effective_limit(self.config)) is not None
        }
        self.seen_limit |= bool(limits)
        leased = leased_counts(cursor, self.name, [key for key in limits if key in waiting])
        return {key for key, limit in limits.items() if leased.get(key, 0) >= limit}

    def _blocked(
        self, cursor: Cursor, rows: list[PartitionRow], changes: _Changes
    ) -> dict[str, int]:
        """Map each partition that a rate or throttle blocks to the time to check it again."""
        timed = [row for row in rows if row.is_timed(self.config)]
        now, blocked = cursor.now() if timed else 0, {}
        for row in timed:
            if (until := row.blocked_until(self.config, now)) is not None:
                blocked[row.partition_key] = until
                if row.needs_plan(self.config, now):
                    changes.unknown_plans.append(row.partition_key)
                elif until < now + MAX_WAIT:
                    changes.blocked.append(row.partition_key)
        return blocked

    def _lock(
        self,
        cursor: Cursor,
        keys: Sequence[str],
        shares: Mapping[str, float],
        *,
        wait: bool = False,
    ) -> tuple[list[PartitionRow], _Changes]:
        """Lock partitions and update their declared shares. Missing ones are returned with id 0.

        Without ``wait``, partitions that another transaction keeps locked are skipped.
        """
        changes = _Changes(period=current_period(cursor, self.name))
        if wait:
            rows, stuck = lock_partitions(cursor, self.name, keys), set[str]()
        else:
            rows, stuck = self.stuck.lock(cursor, keys)
        record_partition_locks(self.store.connection)
        new_shares = []
        for row in rows:
            if shares.get(row.partition_key, row.declared_share) != row.declared_share:
                row.declared_share = shares[row.partition_key]
                new_shares.append((row.declared_share, row.id))
        cursor.run_each(f"UPDATE {PARTITION} SET declared_share = %s WHERE id = %s", new_shares)
        # A new period may have begun while this transaction waited for the locks.
        changes.period = max([changes.period, *(row.period for row in rows)])
        changes.created = sorted(set(keys) - stuck - {row.partition_key for row in rows})
        rows += [
            PartitionRow(partition_key=key, declared_share=shares.get(key, 1.0))
            for key in changes.created
        ]
        return rows, changes

    def _heads(self, cursor: Cursor, keys: list[str]) -> dict[str, tuple[str, int]]:
        rows = first_jobs(cursor, "partition_key, id, precedence", [self.name], keys, 1)
        return {key: (job_id, precedence) for key, job_id, precedence in rows}

    def _recheck(self, changes: _Changes) -> list[str]:
        """Wake workers if needed. Return partitions to update again after concurrent changes."""
        # A lease in a test's transaction must not leave on_commit() callbacks. Enqueues get here
        # after their commit, and polling covers the rest.
        if (changes.activated or changes.blocked) and not self.store.in_transaction:
            self.notifier.send()
        return self.stranded(changes.deactivated) + self.stale(changes.activated, changes.period)

    def stale(self, activated: list[str], period: int) -> list[str]:
        """Return the activated partitions that missed a virtual time reset, to refresh them."""
        if not activated or self.store.dialect.serial:
            return []
        rows = self.store.read(f"SELECT period FROM {QUEUE} WHERE queue = %s", [self.name])
        return activated if rows and rows[0][0] > period else []

    def stranded(self, deactivated: list[str]) -> list[str]:
        """Return the partitions just recorded as unable to run a job that can run one after all."""
        if not deactivated or self.store.dialect.serial:
            return []
        return self.outdated(self.store.call(lambda cursor: self._heads(cursor, deactivated)))

    def outdated(self, keys: Collection[str]) -> list[str]:
        """Return the ``keys`` whose partition's row doesn't reflect its ready jobs yet."""
        return self.store.call(partial(self.outdated_in, keys=keys)) if keys else []

    def outdated_in(self, cursor: Cursor, keys: Collection[str]) -> list[str]:
        """Like :meth:`outdated`, but with the caller's cursor."""
        outdated, limits = set(keys), {}
        for key, eligible, held, *own, stale in _FLAGS.rows(cursor, self.name, keys, [self.name]):
            if held or (eligible and not stale):
                outdated.remove(key)
            elif not eligible and (limit := self.config.effective_limit(*own)) is not None:
                limits[key] = limit
        leased = leased_counts(cursor, self.name, limits)
        return sorted(outdated - {key for key in leased if leased[key] >= limits[key]})

    def end_busy_period(self) -> None:
        """Reset all virtual times if no job is ready or leased.

        A partition activated concurrently would keep its old time. Either this finds it after
        the commit, or the activating process notices the new period in :meth:`stale`.
        """
        if not self.store.call(self._idle_period):
            return
        # If this commit is lost, the queue is simply found idle again.
        if ended := self.store.transact(self._end_period, durable=False):
            rows = self.store.read(
                f"SELECT partition_key FROM {PARTITION}"
                f"{self.store.dialect.using('vtrr_partition_next')} "
                "WHERE queue = %s AND eligible = %s AND period <= %s ORDER BY virtual_time",
                [self.name, True, ended],
            )
            self.refresh(key for (key,) in rows)

    def _end_period(self, cursor: Cursor) -> int | None:
        # The idle check is a separate query. Inside the UPDATE, InnoDB would lock the rows it reads
        # at some isolation levels, and wait for transactions that are enqueuing.
        period = self._idle_period(cursor, cursor.dialect.lock_skip)
        sql = f"UPDATE {QUEUE} SET period = period + 1 WHERE queue = %s AND period = %s"
        return period if period and cursor.run(sql, [self.name, period]) else None

    def _idle_period(self, cursor: Cursor, lock: str = "") -> int | None:
        """Return the counter of virtual time resets, or None if jobs are ready or leased."""
        using = cursor.dialect.using
        rows = cursor.rows(
            f"SELECT period FROM {QUEUE} WHERE queue = %s "
            f"AND (SELECT 1 FROM {PARTITION}{using('vtrr_partition_next')} "
            "WHERE queue = %s AND eligible = %s ORDER BY virtual_time LIMIT 1) IS NULL "
            f"AND (SELECT 1 FROM {JOB}{using('vtrr_job_due')} "
            f"WHERE queue = %s AND state = {READY} ORDER BY scheduled_at LIMIT 1) IS NULL "
            f"AND (SELECT 1 FROM {JOB}{using('vtrr_job_lease')} WHERE queue = %s "
            f"AND lease_expires_at >= {NOT_ACTIVATED} ORDER BY lease_expires_at LIMIT 1) IS NULL"
            + lock,
            [self.name, self.name, True, self.name, self.name],
        )
        return rows[0][0] if rows else None

    def prune(self, cursor: Cursor, chunk: int) -> int:
        """Delete up to ``chunk`` idle partitions with nothing to remember, and return how many.

        Those with settings or a lead are kept, as are those whose recent jobs may still count
        against a rate. So are those with scheduled jobs, as making a job ready looks up no share.
        """
        period = current_period(cursor, self.name)
        current = current_virtual_time(cursor, self.name, period)
        rate, now = self.config.partition_rate, cursor.now()
        refill = rate.refill if isinstance(rate, Rate) else MAX_REFILL if rate else 0
        no_jobs = " AND ".join(
            f"(SELECT 1 FROM {JOB}{cursor.dialect.using('vtrr_job_line')} WHERE queue = p.queue "
            f"AND state = {state} AND partition_key = p.partition_key "
            f"ORDER BY {JOB_ORDER} LIMIT 1) IS NULL"
            for state in (SCHEDULED, READY, LEASED)
        )
        rows = cursor.rows(
            f"SELECT id FROM {PARTITION} p{cursor.dialect.using('vtrr_partition_next')} "
            "WHERE queue = %s AND eligible = %s AND paused = %s "
            "AND share IS NULL AND in_flight_limit IS NULL AND rate IS NULL "
            f"AND COALESCE(throttled_until, 0) <= {now:d} "
            f"AND COALESCE(empty_at, 0) <= {now - refill:d} "
            # Strictly behind, because the row with the largest tag holds the queue's virtual time.
            f"AND (period < %s OR (virtual_time < %s AND leased_tag < %s)) AND {no_jobs} "
            f"ORDER BY virtual_time LIMIT %s{cursor.dialect.lock_skip}",
            [self.name, False, False, period, current, current, chunk],
        )
        return cursor.delete(PARTITION, "id", [pk for (pk,) in rows])
