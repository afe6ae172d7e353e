"""Lease jobs in fair order.

One transaction leases up to ``n`` jobs in the same order as ``n`` single leases would. It locks the
``n`` eligible partitions with the lowest virtual times and chooses among their jobs in memory. No
other partition can be among the first ``n``, because each locked one has a job that goes earlier.
It also locks and activates partitions with new jobs. If the queue counts slots, partitions that
hold some may be passed over, so it also locks those that could go before them.
"""

from __future__ import annotations

import json
import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from functools import partial
from operator import attrgetter
from typing import NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.dialect import Dialect
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Conflict
from vtrr_django.domain.attempts import read_attempts
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.msg_ids import given_msg_id
from vtrr_django.domain.leasing.fairness import FRONT_SIZE, UNCONTESTED
from vtrr_django.domain.leasing.request import PREFETCH_BYTES, LeaseRequest, assign_slots
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.shared.lookups import select_jobs, update_all
from vtrr_django.engines.sql.arrivals import Arrivals, clear_marks
from vtrr_django.engines.sql.candidates import Candidate, Candidates, ReadyJob
from vtrr_django.engines.sql.front import FrontLocks
from vtrr_django.engines.sql.heads import first_jobs
from vtrr_django.engines.sql.partition_rows import leased_counts, save_partitions
from vtrr_django.engines.sql.picking import Pick, Picker
from vtrr_django.engines.sql.queue_time import next_tag
from vtrr_django.engines.sql.slots import (
    Held,
    for_reserve,
    least_loaded,
    may_pass_front,
    read_held,
    recount,
)
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models.tables import JOB, JOB_ORDER, LEASED, READY

_COLUMNS = ", ".join(name for name in ReadyJob._fields if name != "now")
_job_order = attrgetter("precedence", "scheduled_at", "seq")


def _columns(dialect: Dialect) -> str:
    small = f"CASE WHEN {dialect.payload_size} <= {PREFETCH_BYTES} THEN payload ELSE '' END"
    return f"{dialect.clock}, {_COLUMNS.replace('payload', small)}"


class _Advance(NamedTuple):
    """The columns that most leases change: a partition's next job (head) and its virtual times."""

    head_id: str
    head_precedence: int
    virtual_time: float
    leased_tag: float
    id: int


@dataclass(slots=True)
class LeaseResult:
    """The jobs that one transaction leased, and what it found in the partitions that it locked.

    Partitions are *active* if they can run a job. ``waits`` has the microseconds for which a rate
    or throttle blocks each, and ``unknown_plans`` those whose rate and limit must be looked up.
    ``period`` counts the resets of virtual time. ``contended`` means that other transactions had
    locked the active partitions, and ``kept_reserve`` that ``RESERVE`` kept a slot free.
    ``at_limit`` means that ``LIMIT`` allowed no job.
    """

    jobs: list[LeasedJob] = field(default_factory=list)
    period: int = 0
    busy_slots: int = 0
    has_limits: bool = False
    kept_reserve: bool = False
    at_limit: bool = False
    contended: bool = False
    activated: list[str] = field(default_factory=list)
    deactivated: list[str] = field(default_factory=list)
    still_active: set[str] = field(default_factory=set)
    unknown_plans: list[str] = field(default_factory=list)
    waits: dict[str, int] = field(default_factory=dict)


@dataclass
class Leaser:
    """Leases one queue's jobs in fair order, inside the caller's transaction."""

    name: str
    config: QueueConfig
    stuck: StuckPartitions

    def lease(
        self, cursor: Cursor, request: LeaseRequest, arrivals: Arrivals, *, may_wait: bool
    ) -> LeaseResult:
        """Lease jobs, and update the partition rows.

        Pass ``may_wait=False`` if the transaction has locked partitions, to avoid a deadlock.
        """
        prefetch = max(request.prefetches, default=1)
        locked = Candidates(FrontLocks(cursor, self.name, self.stuck, self.config, prefetch))
        extra = FRONT_SIZE - 1 if self.config.cost == "runtime" else 0
        front = locked.lock_front(request.count + extra, arrivals.outdated, may_wait=may_wait)
        result = LeaseResult(period=locked.period, contended=locked.front.contended)
        picks = self._lease_from(cursor, locked, request, result) if front else []
        if arrivals.jobs:
            skipped = arrivals.outdated - locked.by_key.keys()
            handled = {seq for seq, key in arrivals.jobs.items() if key not in skipped}
            clear_marks(cursor, handled - {job.seq for job, _ in picks})
        return result

    def _lease_from(
        self, cursor: Cursor, locked: Candidates, request: LeaseRequest, result: LeaseResult
    ) -> list[Pick]:
        if self.config.counts_slots:
            self._lock_contenders(cursor, locked, request, result)
        candidates = list(locked.by_key.values())
        self._apply_limits(cursor, candidates)
        result.has_limits = any(one.capacity < math.inf for one in candidates)
        now = self._fetch_jobs(cursor, candidates, math.ceil(request.count / len(candidates)) + 1)
        for candidate in candidates:
            if candidate.is_timed(self.config):
                candidate.capacity = min(candidate.capacity, candidate.tokens(self.config, now))
        picker = Picker(
            self.config,
            request,
            locked.time,
            result.busy_slots,
            fetch_more=partial(self._fetch_more, cursor),
            fetch_payload=partial(self._fetch_payload, cursor),
            fetch_next_tag=partial(next_tag, cursor, self.name, candidates),
            reachable_time=partial(locked.front.reachable_time, candidates),
        )
        picker.pick(candidates, request.count)
        result.kept_reserve = picker.kept_reserve
        result.jobs = self._mark_leased(cursor, picker, now, request)
        self._save_partitions(cursor, candidates, now, result)
        return picker.picks

    def _lock_contenders(
        self, cursor: Cursor, locked: Candidates, request: LeaseRequest, result: LeaseResult
    ) -> None:
        """Also lock the tenants that may go first because they hold fewer slots."""
        measured, unreserved = self.config.cost == "runtime", request.unreserved(self.config)
        slots = assign_slots(request.prefetches, request.count)
        front, n = list(locked.by_key.values()), request.count + locked.displaced
        has_arrivals = any(one.outdated for one in front)
        held = None
        others: list[str] = []
        if unreserved is not None:
            held = read_held(cursor, self.name)
            result.busy_slots = held.total
            if held.total + max(slots) >= unreserved:
                others, skipped = for_reserve(cursor, self.name, n, held)
                if not measured and (others or has_arrivals):
                    others += skipped  # They lose their turns.
        self._count_slots(cursor, front, held)
        if measured and may_pass_front(front, slots):
            others += least_loaded(cursor, self.name, n)
        self._count_slots(cursor, locked.lock_more(others), held)

    def _count_slots(self, cursor: Cursor, rows: Sequence[Candidate], held: Held | None) -> None:
        stored = [row.held_slots for row in rows]
        if held is not None:
            for row in rows:
                row.held_slots = held.by_key[row.partition_key]
        elif self.config.cost == "runtime":
            recount(cursor, self.name, rows)
        for row, slots in zip(rows, stored, strict=True):
            row.outdated |= row.held_slots != slots

    def _apply_limits(self, cursor: Cursor, candidates: Sequence[Candidate]) -> None:
        limited = {}
        for candidate in candidates:
            if (limit := candidate.effective_limit(self.config)) is not None:
                candidate.capacity = limit
                limited[candidate.partition_key] = candidate
        for key, count in leased_counts(cursor, self.name, list(limited)).items():
            limited[key].capacity -= count

    def _fetch_jobs(self, cursor: Cursor, candidates: Sequence[Candidate], count: int) -> int:
        """Read each partition's first ``count`` jobs. Return the database's time."""
        by_key = {candidate.partition_key: candidate for candidate in candidates}
        params = [*cursor.dialect.clock_params(), self.name]
        rows = first_jobs(cursor, _columns(cursor.dialect), params, list(by_key), count)
        jobs = sorted(map(ReadyJob._make, rows), key=_job_order)
        for job in jobs:
            by_key[job.partition_key].jobs.append(job)
        for candidate in candidates:
            candidate.has_more = len(candidate.jobs) >= count
        return int(jobs[0].now) if jobs else cursor.now()

    def _fetch_more(self, cursor: Cursor, candidate: Candidate, count: int) -> None:
        params = [self.name, READY, candidate.partition_key, count, candidate.taken]
        rows = cursor.rows(
            f"SELECT {_columns(cursor.dialect)} "
            f"FROM {JOB}{cursor.dialect.using('vtrr_job_line')} "
            "WHERE queue = %s AND state = %s AND partition_key = %s "
            f"ORDER BY {JOB_ORDER} LIMIT %s OFFSET %s",
            [*cursor.dialect.clock_params(), *params],
        )
        candidate.jobs.extend(map(ReadyJob._make, rows))
        candidate.has_more = len(rows) >= count

    def _fetch_payload(self, cursor: Cursor, job: ReadyJob) -> str:
        for (payload,) in cursor.rows(select_jobs(cursor.dialect, "payload", f"{job.seq:d}")):
            return str(payload)
        raise Conflict("A job was removed while it was being leased.")

    def _mark_leased(
        self, cursor: Cursor, picker: Picker, now: int, request: LeaseRequest
    ) -> list[LeasedJob]:
        if not (picks := picker.picks):
            return []
        expires = now + round(request.lease_seconds * 1_000_000)
        prefix = f"{request.new_token()}-"
        seqs = [job.seq for job, _ in picks]
        assignments = (
            f"state = {LEASED}, token = {cursor.dialect.token}, claimed_by = %s, "
            "lease_expires_at = %s, claimed_at = %s"
        )
        if self.config.counts_slots:  # Store the slot's number in claimed_at.
            assignments += f" - {_by_seq({job.seq: slot for job, slot in picks})}"
        if self.config.cost == "runtime":
            waiting = {candidate.partition_key for candidate in picker.waiting[:2]}
            charged = {
                job.seq: 0 if waiting - {job.partition_key} else UNCONTESTED for job, _ in picks
            }
            assignments += f", charged = {_by_seq(charged)}"
        params = [prefix, request.worker_id, expires, now]
        if update_all(cursor, assignments, params, seqs, f" AND state + 0 = {READY}") != len(seqs):
            raise Conflict("A job was changed while it was being leased.")
        return self.leased_jobs([job for job, _ in picks], prefix, request, now)

    def leased_jobs(
        self, jobs: Sequence[ReadyJob], prefix: str, request: LeaseRequest, now: int
    ) -> list[LeasedJob]:
        """Build the LeasedJob objects of one lease, whose tokens start with ``prefix``."""
        expires_at = from_microseconds(now + round(request.lease_seconds * 1_000_000))
        return [self._leased_job(job, prefix, expires_at) for job in jobs]

    def _leased_job(self, job: ReadyJob, prefix: str, expires_at: datetime) -> LeasedJob:
        payload = json.loads(job.payload)
        enqueued_at = ready_at = from_microseconds(job.created_at)
        if job.scheduled_at != job.created_at:
            ready_at = from_microseconds(job.scheduled_at)
        return LeasedJob(
            id=job.id,
            queue=self.name,
            task_name=job.task_name,
            args=payload["args"],
            kwargs=payload["kwargs"],
            partition_key=job.partition_key,
            weight=job.weight,
            priority=-job.precedence,
            token=f"{prefix}{job.seq}",
            delivery_count=job.delivery_count,
            timeouts=job.timeouts,
            enqueued_at=enqueued_at,
            lease_expires_at=expires_at,
            msg_id=job.msg_id and given_msg_id(job.msg_id, job.payload),
            parent_id=job.parent_id,
            ready_at=ready_at,
            metadata=payload.get("metadata"),
            options=payload.get("options"),
            earlier_attempts=read_attempts(job.attempts),
        )

    def _save_partitions(
        self, cursor: Cursor, candidates: Sequence[Candidate], now: int, result: LeaseResult
    ) -> None:
        updates, advances = [], []
        for candidate in candidates:
            jobs, full = candidate.jobs, candidate.taken >= candidate.capacity
            blocked = None
            if is_timed := candidate.is_timed(self.config):
                candidate.spend(self.config, now, candidate.taken)
                if jobs and (blocked := candidate.blocked_until(self.config, now)) is not None:
                    result.waits[candidate.partition_key] = blocked - now
                    if candidate.needs_plan(self.config, now):
                        result.unknown_plans.append(candidate.partition_key)
            if jobs and not full:
                result.still_active.add(candidate.partition_key)
                if not candidate.eligible:
                    result.activated.append(candidate.partition_key)
                if not (candidate.taken or candidate.outdated):
                    continue
                if cursor.dialect.serial and not (candidate.outdated or is_timed):
                    tags = candidate.virtual_time, candidate.leased_tag
                    advances.append(_Advance(jobs[0].id, jobs[0].precedence, *tags, candidate.id))
                    continue
            elif blocked is None and (candidate.eligible or full):
                # A blocked partition is rechecked anyway, and no enqueue relied on an inactive one.
                result.deactivated.append(candidate.partition_key)
            head = (jobs[0].id, jobs[0].precedence) if jobs else None
            updates.append(candidate.update(head, full, result.period, blocked))
        save_partitions(cursor, updates)
        save_partitions(cursor, advances)


def _by_seq(values: Mapping[int, float]) -> str:
    """Return an SQL expression that gives each job its value in ``values``, by ``seq``."""
    if len(distinct := set(values.values())) == 1:
        return str(distinct.pop())
    return f"CASE seq {' '.join(f'WHEN {seq:d} THEN {one}' for seq, one in values.items())} END"
