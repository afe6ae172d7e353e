"""Finish and renew leases. The lease token is checked under the lock on the job's row."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import starmap

from vtrr_django.db.cursor import Cursor, placeholders
from vtrr_django.domain.attempts import append_attempt, encode_error
from vtrr_django.domain.job import Outcome, OutcomeKind, Renewal
from vtrr_django.domain.job.postponement import encode_postponement
from vtrr_django.domain.leasing.fairness import UNCONTESTED
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.shared.history import ENDED_COLUMNS, EndedJob, Failure, History
from vtrr_django.engines.shared.lookups import (
    Lookup,
    delete_by_id,
    delete_jobs,
    update_all,
    update_by_id,
    update_each,
)
from vtrr_django.engines.sql.cost import charge, free_slots, is_contested
from vtrr_django.engines.sql.partition_rows import PARTITION_COLUMNS, with_counted_slots
from vtrr_django.engines.sql.queue_lock import QueueLock
from vtrr_django.engines.sql.stuck import StuckPartitions
from vtrr_django.models.tables import CLEAR_LEASE, JOB, LEASED, PARTITION, READY, SCHEDULED

_FINAL = (OutcomeKind.ACK, OutcomeKind.FAIL)
_WITHOUT_PAYLOAD = ENDED_COLUMNS.replace("payload", "''")

_TOKENS = Lookup(JOB, "id", "id, token", f" AND state + 0 = {LEASED}")
_HAS_BUCKET = Lookup(PARTITION, "partition_key", "partition_key", " AND empty_at IS NOT NULL")


class SwappedTokens(Exception):
    """Outcomes saved together have each other's lease tokens. Roll back and save them singly."""


@dataclass(slots=True)
class FinishResult:
    """The effects of ending leases. ``done`` says whether each outcome was accepted.

    ``freed`` has the partitions in which a lease ended, and ``returned`` those that got a ready job
    or part of their rate back. ``ended`` has the accepted jobs, and ``unstarted`` those that stop
    counting against a rate. ``refunds`` has the weight of each partition's jobs released unstarted.
    """

    done: list[bool] = field(default_factory=list)
    freed: set[str] = field(default_factory=set)
    returned: set[str] = field(default_factory=set)
    refunds: Counter[str] = field(default_factory=Counter)
    ended: list[EndedJob] = field(default_factory=list)
    unstarted: list[EndedJob] = field(default_factory=list)


@dataclass
class Finisher:
    """Finishes and renews one queue's leases inside the caller's transaction."""

    name: str
    config: QueueConfig
    history: History
    stuck: StuckPartitions
    queue_lock: QueueLock

    def finish(self, cursor: Cursor, outcomes: Sequence[Outcome]) -> FinishResult:
        """Complete, fail or reschedule leased jobs. The caller must update their partitions."""
        result = FinishResult(done=[False] * len(outcomes))
        accepted: dict[int, EndedJob] = {}
        if final := {i: o for i, o in enumerate(outcomes) if o.kind in _FINAL}:
            accepted |= self.move_to_history(cursor, final)
        if others := {i: o for i, o in enumerate(outcomes) if i not in final}:
            accepted |= self._reschedule(cursor, others, result.returned)
        for index, job in accepted.items():
            result.done[index] = True
            result.freed.add(job.partition_key)
            result.ended.append(job)
            if (outcome := outcomes[index]).returns_token:
                result.unstarted.append(job)
                is_released = outcome.kind is OutcomeKind.RELEASE and outcome.is_unstarted
                if is_released and self.config.cost == "weight":
                    result.refunds[job.partition_key] += job.weight
        return result

    def settle(self, cursor: Cursor, finished: FinishResult, *, will_lease: bool = False) -> None:
        """Add run times to virtual times, and stop counting unstarted jobs against rates."""
        if finished.ended and self.config.cost == "runtime":
            front = self.queue_lock.acquire_for_charge(cursor)
            keys = [job.partition_key for job in finished.ended]
            rows, _ = self.stuck.lock(cursor, keys, with_counted_slots(cursor, PARTITION_COLUMNS))
            free_slots(cursor, self.name, rows, finished.ended)
            charge(cursor, front, rows, finished.ended)
        elif will_lease and self.config.counts_slots:
            self.queue_lock.acquire(cursor)
        if finished.unstarted:
            finished.returned |= self._refund(cursor, finished.unstarted)

    def move_to_history(self, cursor: Cursor, outcomes: dict[int, Outcome]) -> dict[int, EndedJob]:
        """Complete or fail jobs. Return the accepted ones by the index of their outcome."""
        jobs = {job.id: job for job in self._delete(cursor, list(outcomes.values()))}
        accepted = {}
        for index, outcome in outcomes.items():
            job = jobs.get(outcome.job_id)
            if job is None or job.token != outcome.token:
                continue
            job.runtime = _runtime(job, outcome)
            if outcome.delivery_count is not None:
                job.delivery_count = outcome.delivery_count
            if outcome.kind is OutcomeKind.FAIL:
                job.failure = Failure(outcome.reason, outcome.error_class, outcome.traceback)
            else:
                job.result = outcome.result
            accepted[index] = jobs.pop(job.id)
        if jobs:
            raise SwappedTokens
        self.history.record(cursor, list(accepted.values()))
        return accepted

    def fail_ready(self, cursor: Cursor, job_id: str, failure: Failure) -> EndedJob | None:
        if job := self._lock(cursor, [job_id], ENDED_COLUMNS, READY).get(job_id):
            job.claimed_at, job.failure = job.ended_at, failure
            delete_jobs(cursor, [job.seq])
            self.history.record(cursor, [job])
        return job

    def _delete(self, cursor: Cursor, outcomes: Sequence[Outcome]) -> list[EndedJob]:
        dialect = cursor.dialect
        tokens = {outcome.token for outcome in outcomes}
        ids = {outcome.job_id for outcome in outcomes}
        jobs: list[EndedJob] = []
        if dialect.delete_returning:
            delete, params = delete_by_id(dialect, self.name, list(ids))
            rows = cursor.rows(
                f"{delete} AND token IN {placeholders(tokens)} "
                f"RETURNING {ENDED_COLUMNS}, {dialect.clock}",
                [*params, *tokens, *dialect.clock_params()],
            )
            jobs = [EndedJob(*row) for row in rows]
            if len(jobs) == len(ids):
                return jobs
        # On PostgreSQL, that statement misses a job whose lease is being renewed.
        locked = self._lock(cursor, ids - {job.id for job in jobs}, ENDED_COLUMNS).values()
        ours = [job for job in locked if job.token in tokens]
        delete_jobs(cursor, [job.seq for job in ours])
        return jobs + ours

    def _lock(
        self,
        cursor: Cursor,
        ids: Iterable[str],
        columns: str = _WITHOUT_PAYLOAD,
        state: int = LEASED,
    ) -> dict[str, EndedJob]:
        dialect = cursor.dialect
        columns = f"{columns}, {dialect.clock}"
        lookup = Lookup(JOB, "id", columns, f" AND state + 0 = {state}", lock=dialect.lock_wait)
        rows = lookup.rows(cursor, self.name, ids, dialect.clock_params())
        return {job.id: job for job in starmap(EndedJob, rows)}

    def _reschedule(
        self, cursor: Cursor, outcomes: dict[int, Outcome], returned: set[str]
    ) -> dict[int, EndedJob]:
        """Retry, snooze or release jobs. Add partitions that get a ready job to ``returned``."""
        jobs = self._lock(cursor, [outcome.job_id for outcome in outcomes.values()])
        updates = []
        accepted: dict[int, EndedJob] = {}
        for index, outcome in outcomes.items():
            job = jobs.get(outcome.job_id)
            if job is None or job.token != outcome.token:
                continue
            # scheduled_at is also the position in the backlog. A released job keeps its own, and
            # the others are one microsecond apart to keep their order.
            state, due = READY, job.scheduled_at
            if outcome.kind is not OutcomeKind.RELEASE:
                delay = round(outcome.delay * 1_000_000)
                state, due = SCHEDULED if delay else READY, job.ended_at + len(accepted) + delay
            retry, log = outcome.kind is OutcomeKind.RETRY, job.attempts
            if outcome.log_attempt:
                error = encode_error(outcome.error_class, outcome.traceback)
                log = append_attempt(log, job.claimed_at, job.claimed_by, error)
            if outcome.delivery_count is not None:
                job.delivery_count = outcome.delivery_count
            why = encode_postponement(outcome)
            updates.append((state, due, log, job.delivery_count + retry, why, job.seq))
            job.runtime = _runtime(job, outcome)
            accepted[index] = jobs.pop(job.id)
            if state == READY:
                returned.add(job.partition_key)
        assignments = (
            "state = %s, scheduled_at = %s, attempts = %s, delivery_count = %s, "
            f"postponement = %s, {CLEAR_LEASE}"
        )
        update_each(cursor, assignments, updates)
        return accepted

    def _refund(self, cursor: Cursor, jobs: Sequence[EndedJob]) -> set[str]:
        """Stop counting unstarted jobs against their partitions' rates. Return those partitions."""
        spent = _HAS_BUCKET.rows(cursor, self.name, [job.partition_key for job in jobs])
        rows, _ = self.stuck.lock(cursor, [key for (key,) in spent])
        now = max(job.ended_at for job in jobs)
        for row in rows:
            if (rate := row.effective_rate(self.config)) and (empty_at := row.empty_at):
                own = [job for job in jobs if job.partition_key == row.partition_key]
                for claimed_at, count in Counter(job.claimed_at for job in own).items():
                    empty_at = rate.refund(empty_at, now - claimed_at, count)
                sql = f"UPDATE {PARTITION} SET empty_at = %s WHERE id = %s"
                cursor.run(sql, [empty_at, row.id])
        return {row.partition_key for row in rows}

    def renew_one(self, cursor: Cursor, renewal: Renewal, lease_seconds: float) -> bool:
        """Renew a lease without charging run time. If this returns False, call :meth:`renew`."""
        dialect = cursor.dialect
        assignments = (
            f"lease_expires_at = {dialect.clock} + %s, token = %s, "
            "delivery_count = COALESCE(%s, delivery_count)"
        )
        update, params = update_by_id(dialect, self.name, renewal.job_id, assignments)
        length, token = round(lease_seconds * 1_000_000), renewal.new_token or renewal.token
        values = [*dialect.clock_params(), length, token, renewal.delivery_count]
        where = f" AND token = %s AND state + 0 = {LEASED}"
        return cursor.run(update + where, [*values, *params, renewal.token]) > 0

    def renew(
        self, cursor: Cursor, renewals: Sequence[Renewal], lease_seconds: float
    ) -> list[bool]:
        jobs = self._lock(cursor, [renewal.job_id for renewal in renewals])
        done, renewed = [], []
        for renewal in renewals:
            job, token = jobs.get(renewal.job_id), renewal.new_token or renewal.token
            if job is None or job.token not in (renewal.token, token):
                done.append(False)
                continue
            done.append(True)
            job.token = token
            if renewal.delivery_count is not None:
                job.delivery_count = renewal.delivery_count
            reported = renewal.runtime
            job.runtime = (job.ended_at - job.claimed_at) / 1e6 if reported is None else reported
            renewed.append(job)
        if self.config.cost == "runtime":
            self._charge_running(cursor, {job.id: job for job in renewed}.values())
        length = round(lease_seconds * 1_000_000)
        update_each(
            cursor,
            "lease_expires_at = %s, token = %s, delivery_count = %s, charged = %s",
            [
                (job.ended_at + length, job.token, job.delivery_count, job.charged, job.seq)
                for job in renewed
            ],
        )
        return done

    def _charge_running(self, cursor: Cursor, jobs: Iterable[EndedJob]) -> None:
        """Add running jobs' time so far to virtual times, until no other partition is waiting."""
        if owing := [job for job in jobs if UNCONTESTED < job.charged < job.runtime]:
            front = self.queue_lock.acquire_for_charge(cursor)
            contested = [job for job in owing if is_contested(job, front)]
            rows, _ = self.stuck.lock(cursor, [job.partition_key for job in contested])
            charge(cursor, front, rows, contested)
            for job in owing:
                job.charged = job.runtime if is_contested(job, front) else UNCONTESTED

    def mark_stopping(
        self, cursor: Cursor, leases: Mapping[str, str], stopping: bool, lock: str
    ) -> None:
        lookup = _TOKENS._replace(columns="id, token, seq", lock=lock)
        rows = lookup.rows(cursor, self.name, leases.values())
        seqs = [seq for job_id, token, seq in rows if leases.get(token) == job_id]
        update_all(cursor, f"stopping_token = {'token' if stopping else 'NULL'}", [], seqs)

    def tokens(self, cursor: Cursor, ids: Sequence[str]) -> dict[str, str]:
        return dict(_TOKENS.rows(cursor, self.name, ids))

    def replace_payload(self, cursor: Cursor, job_id: str, payload: str) -> bool:
        seqs = [job.seq for job in self._lock(cursor, [job_id]).values()]
        update_all(cursor, "payload = %s", [payload], seqs)
        return bool(seqs)


def _runtime(job: EndedJob, outcome: Outcome) -> float:
    if outcome.runtime is not None:
        return outcome.runtime
    if outcome.kind is OutcomeKind.RELEASE:
        return 0.0
    return max(0.0, (job.ended_at - job.claimed_at) / 1e6)
