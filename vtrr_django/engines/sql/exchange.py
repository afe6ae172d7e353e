"""Save outcomes and lease the next jobs in one transaction, with its preparation and cleanup."""

from __future__ import annotations

import time
from collections.abc import Callable
from contextlib import AbstractContextManager
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.procedures import Declined
from vtrr_django.domain.job.task_pauses import TaskPauses
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.engines.shared.history import EndedJob
from vtrr_django.engines.sql.arrivals import (
    MAX_ARRIVALS,
    UNBLOCKED_IN_LEASE,
    Arrivals,
    read_arrivals,
    read_unblocked,
)
from vtrr_django.engines.sql.candidates import ReadyJob
from vtrr_django.engines.sql.finish import Finisher, FinishResult, SwappedTokens
from vtrr_django.engines.sql.lease import Leaser, LeaseResult
from vtrr_django.engines.sql.lock_calls import LockCalls
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.procedures import calls
from vtrr_django.engines.sql.procedures.positions import Positions
from vtrr_django.engines.sql.queue_lock import room_in_queue
from vtrr_django.engines.sql.reclaim import Reclaimer

_RECLAIMS_PER_LEASE = 200
"""The number of due jobs to promote, and of expired leases to reclaim, before a lease."""

_CONCURRENT_LEASES = 100
"""An estimate of how many partitions other workers are leasing from at the same time."""

_EMPTY_ROUNDS = 20
"""How many times a lease is retried after finding only empty partitions."""


class _Transaction(NamedTuple):
    done: list[bool]
    leased: LeaseResult
    arrivals: Arrivals


@dataclass
class Exchange:
    """Saves how a queue's leases ended and leases its next jobs, in one transaction.

    ``reclaim(limit, deadline)`` reclaims expired leases. ``report_errors(True)`` is a context
    manager that reports errors instead of raising them. ``on_pauses`` gets the paused tasks that
    each lease has read, and when it began.
    """

    finisher: Finisher
    leaser: Leaser
    partitions: Partitions
    reclaimer: Reclaimer
    lock_calls: LockCalls
    reclaim: Callable[[int, float], object]
    report_errors: Callable[[bool], AbstractContextManager[None]]
    on_pauses: Callable[[TaskPauses, float], object]
    _in_flood: bool = field(default=False, init=False)
    _positions: Positions = field(default_factory=Positions, init=False)

    def __post_init__(self) -> None:
        self.name, self.config = self.partitions.name, self.partitions.config
        self.store = self.partitions.store

    def run(self, request: LeaseRequest) -> LeaseReply:
        if not request.outcomes and not request.count:
            return LeaseReply()
        began = time.monotonic()
        try:
            done, leased, arrivals = self._step(request, None if request.count else Arrivals())
        except SwappedTokens:
            reply = LeaseReply()
            done = [self.run(LeaseRequest([one])).accepted[0] for one in request.outcomes]
            with self.report_errors(any(done)):
                reply = self.run(replace(request, outcomes=()))
            return replace(reply, accepted=done)
        if request.count:
            self.on_pauses(arrivals.task_pauses, began)  # It may have waited for a lock since.
        if request.count and not (arrivals.paused or leased.jobs or leased.at_limit):
            with self.report_errors(any(done)):
                self._retry_lease(leased, arrivals, replace(request, outcomes=()))
        if request.passes_lock and request.count and not leased.jobs:
            self.partitions.end_busy_period()
        if self.config.limit is not None and sum(done) > request.count:
            self.partitions.notifier.send()  # Another worker can use the room.
        wait = None if leased.at_limit else arrivals.wait(leased.waits, has_jobs=bool(leased.jobs))
        return LeaseReply(done, leased.jobs, wait, leased.busy_slots, self._positions.are_needed)

    def charge(self, job: EndedJob) -> None:
        """Charge a partition for the run time of an atomic job, after its transaction commits."""
        has_waited = False
        if self._uses_procedures:
            request = {"key": job.partition_key, "runtime": job.runtime, "charged": job.charged}
            try:
                self.partitions.procedures.call("charge_job", request, gives_up=True)
            except Declined as declined:
                has_waited = declined.has_waited
            else:
                return
        settle = partial(self.finisher.settle, finished=FinishResult(ended=[job]))
        self.store.transact(settle, durable=False, has_waited=has_waited)

    @property
    def _uses_procedures(self) -> bool:
        return self.partitions.uses_procedures and not self.finisher.queue_lock.is_stuck

    def _step(self, request: LeaseRequest, arrivals: Arrivals | None) -> _Transaction:
        """Save outcomes and lease jobs in one transaction. Read the new jobs unless given them."""
        has_waited = False
        if self._uses_procedures:
            try:
                if arrivals is None and self._in_flood:
                    arrivals = self._prepare(request)
                while (step := self._call(request, arrivals)) is None:
                    arrivals = self._prepare(request)
            except Declined as declined:
                has_waited = declined.has_waited
            else:
                return step
        return self._transact(request, arrivals or self._prepare(request), has_waited)

    def _call(self, request: LeaseRequest, arrivals: Arrivals | None) -> _Transaction | None:
        """Save outcomes and lease by stored procedure. None means call :meth:`_prepare` first."""
        data, began = calls.encode_exchange(self.config, request, arrivals), time.monotonic()
        if positions := self._positions.current():
            data["positions"] = positions
        stuck = self.partitions.stuck
        data |= calls.encode_stall(stuck.stall)
        reply = self.partitions.procedures.call("finish_and_lease", data, gives_up=True)
        if reply is None:
            return None
        accepted, result = set(reply["done"] or ()), reply["leased"]
        if result and "stalled" in result:
            stuck.record_stall(*result.pop("stalled"))
        leased = LeaseResult(**result or {})
        if result is not None:
            if jobs := list(map(ReadyJob._make, reply["jobs"] or ())):
                leased.jobs = self.leaser.leased_jobs(jobs, data["prefix"], request, jobs[0].now)
            leased.contended = reply["has_eligible"] and not (
                leased.kept_reserve or leased.at_limit
            )
            self._update_positions(positions, reply["positions"], leased)
        if reply["acquired"] or reply["settled"]:
            self.lock_calls.record(reply["acquired"] or {}, reply["settled"] or {}, began)
        if reply["batches"]:
            self.finisher.history.members.report(set(reply["batches"]))
        with self.report_errors(bool(accepted or leased.jobs)):
            unsure = [*(reply["outdated"] or ()), *(reply["unknown_plans"] or ())]
            self.partitions.refresh([*unsure, *leased.unknown_plans])
            left_ready = any(
                data["prefix"] + seq not in (reply["acquired"] or ()) for seq in reply["granted"]
            )
            if left_ready or (reply["wakes"] and result is None):
                self.partitions.notifier.send()
            if accepted and not (reply["has_eligible"] or request.passes_lock):
                self.partitions.end_busy_period()
        done = [index in accepted for index in range(len(request.outcomes))]
        return _Transaction(done, leased, arrivals or calls.decode_arrivals(reply["arrivals"]))

    def _update_positions(
        self, used: dict[str, Any] | None, found: dict[str, int] | None, leased: LeaseResult
    ) -> None:
        if not (keys := {job.partition_key for job in leased.jobs}):
            if not leased.contended:
                self._positions.forget()
        elif used:
            self._positions.record_use(used, keys)
        else:
            self._positions.record_full_scan(found, keys)

    def _transact(
        self, request: LeaseRequest, arrivals: Arrivals, has_waited: bool
    ) -> _Transaction:
        partitions, leasing = self.partitions, request.count > 0 and not arrivals.paused
        if not request.outcomes and not leasing:
            return _Transaction([], LeaseResult(), arrivals)
        # An empty lease takes no lock, because that is a write. SQLite's lock isn't, and only a
        # wait for it shows that other workers cannot renew their leases.
        if not request.outcomes and not (self.store.dialect.serial and arrivals.has_leases):
            if arrivals.is_empty:
                return _Transaction([], LeaseResult(), arrivals)
            if self.is_at_limit():
                return _Transaction([], LeaseResult(at_limit=True), arrivals)
        work = partial(self._finish_and_lease, request=request, arrivals=arrivals)
        finished, leased = self.store.transact(work, has_waited=has_waited)
        partitions.stuck.log()
        partitions.seen_limit |= leased.has_limits
        with self.report_errors(any(finished.done) or bool(leased.jobs)):
            stranded = partitions.stranded(leased.deactivated)
            stale = partitions.stale(leased.activated, leased.period)
            partitions.refresh(
                [*finished.returned, *stranded, *stale, *leased.unknown_plans],
                refunds=None if leasing else finished.refunds,  # before_lease() applies them.
            )
            partitions.after_finish(
                finished.freed - leased.still_active,
                still_busy=bool(leased.jobs) or request.passes_lock,
            )
        return _Transaction(finished.done, leased, arrivals)

    def _finish_and_lease(
        self, cursor: Cursor, request: LeaseRequest, arrivals: Arrivals
    ) -> tuple[FinishResult, LeaseResult]:
        finisher, outcomes = self.finisher, request.outcomes
        finished = finisher.finish(cursor, outcomes) if outcomes else FinishResult()
        if not request.count or arrivals.paused:
            finisher.settle(cursor, finished)
            return finished, LeaseResult()
        if self.config.limit is not None:
            room = finisher.queue_lock.acquire_for_limit(cursor, self.config.limit)
            request = replace(request, count=min(request.count, room))
        finisher.settle(cursor, finished, will_lease=True)
        has_refreshed = bool(outcomes) and self.partitions.before_lease(cursor, finished)
        if not request.count:
            return finished, LeaseResult(at_limit=True)
        has_charged = finished.ended and self.config.cost == "runtime"
        may_wait = not (has_charged or has_refreshed)
        return finished, self.leaser.lease(cursor, request, arrivals, may_wait=may_wait)

    def is_at_limit(self) -> bool:
        """Return whether the queue has as many leased jobs as its ``LIMIT`` allows."""
        if (limit := self.config.limit) is None:
            return False
        return not self.store.call(partial(room_in_queue, queue=self.name, limit=limit))

    def _retry_lease(self, first: LeaseResult, arrivals: Arrivals, request: LeaseRequest) -> None:
        """Retry an empty lease with the next partitions, and add the results to ``first``."""
        # A rate makes most leases empty, and a sweep (a search for wrongly inactive partitions)
        # would read every blocked one each time. In a test's transaction, only sweeps activate.
        leased, swept = first, False
        held_back = leased.waits or arrivals.blocked_for is not None or leased.kept_reserve
        may_sweep = self.store.in_transaction or not held_back
        for _ in range(_EMPTY_ROUNDS):
            if not (leased.deactivated or leased.waits or leased.contended):
                # Another worker may have activated the partitions that were outdated.
                if swept or not ((may_sweep and self.reclaimer.sweep()) or arrivals.outdated):
                    break
                swept = True
            leased = self._step(request, Arrivals()).leased
            first.jobs, first.busy_slots = leased.jobs, leased.busy_slots or first.busy_slots
            first.waits |= leased.waits
            if leased.jobs:
                break

    def _prepare(self, request: LeaseRequest) -> Arrivals:
        """Promote due jobs, reclaim expired leases, and find the partitions with new jobs."""
        store, partitions, n = self.store, self.partitions, request.count
        store.lock_for_writing()
        enough = n + _CONCURRENT_LEASES
        arrivals = read_arrivals(store, self.name, unless_behind=enough if self._in_flood else 0)
        if self.config.counts_slots and 0 < len(arrivals.missing) <= n:
            # Creating a partition is slow. Its later jobs must not get the slots of one that has
            # arrived meanwhile.
            partitions.refresh(arrivals.missing)
            arrivals = read_arrivals(store, self.name)
        has_more = len(arrivals.jobs) == MAX_ARRIVALS and not arrivals.paused
        new = arrivals.missing | arrivals.outdated
        self._in_flood = arrivals.can_wait or (has_more and len(new) > enough)
        if self._in_flood:
            partitions.refresh(new)  # A lease would also read their jobs' payloads.
            arrivals.outdated.clear()
        else:
            partitions.refresh(arrivals.missing)
            if has_more:
                self.reclaimer.sweep()  # Other tenants must not wait behind these new jobs.
        if not store.dialect.serial and store.in_transaction:
            arrivals.jobs.clear()  # Unmarking would lock the jobs until the caller commits.
        if arrivals.blocked_for is not None and arrivals.blocked_for <= 0 and not arrivals.paused:
            arrivals.unblocked, arrivals.blocked_for = read_unblocked(store, self.name)
            if len(arrivals.unblocked) > n + UNBLOCKED_IN_LEASE:
                partitions.refresh(arrivals.unblocked)
            else:
                arrivals.outdated |= arrivals.unblocked
        if arrivals.has_due:
            self.reclaimer.promote(_RECLAIMS_PER_LEASE)
        if arrivals.has_expired:
            self.reclaim(_RECLAIMS_PER_LEASE, request.reclaim_deadline)
        return arrivals
