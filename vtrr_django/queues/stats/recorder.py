"""Count a queue's activity in memory until it is saved to the database."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter
from collections.abc import Sequence
from itertools import islice
from weakref import WeakSet

from vtrr_django.domain.forks import at_fork
from vtrr_django.domain.job import (
    LEASE_TIMEOUT,
    Cause,
    JobInfo,
    LeasedJob,
    Outcome,
    OutcomeKind,
    Reclaimed,
    Renewal,
)
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.queues.stats.counts import Counts, RetriedAttempt, TenantCounts
from vtrr_django.queues.stats.histogram import bucket_of

EndedLeases = dict[str, tuple[str | None, str, int | None, float | None]]
"""Maps a lease token to its job's task name, partition key, weight and run time, where known."""

_Held = tuple[str, str, float, float, float, str | None, int | None]
"""A partition key, worker id, monotonic start and expiry, seconds charged, task name and weight."""

_MAX_TRACKED_LEASES = 20_000
_EXPIRED_LEASE_SECONDS = 3600.0
"""How long an expired lease is tracked in case its outcome still arrives."""

_ACK, _RELEASE, _SNOOZE = OutcomeKind.ACK, OutcomeKind.RELEASE, OutcomeKind.SNOOZE

_recorders: WeakSet[Recorder] = WeakSet()


def _reset_all() -> None:
    """Reset the recorders in a forked child, because the parent saves its own counts."""
    for recorder in list(_recorders):
        recorder._reset()


at_fork(after_in_child=_reset_all)


class Recorder:
    """Thread-safe counters for one queue in one process.

    Every job passes through here twice, so the loops avoid calls and attribute lookups.
    """

    def __init__(self) -> None:
        self._reset()
        _recorders.add(self)

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._counted = Counts()
        self._held: dict[str, _Held] = {}  # By token, which is all that an outcome has.

    def leased(self, jobs: Sequence[LeasedJob], worker_id: str, lease_seconds: float) -> None:
        """Count leases and their waiting times, measured by the store's clock."""
        if not jobs:
            return
        now = time.monotonic()
        until = now + lease_seconds
        with self._lock:
            counted, held = self._counted, self._held
            tenants = counted.tenants
            if len(held) + len(jobs) > _MAX_TRACKED_LEASES:
                self._evict_oldest()
            counted.add_leases(worker_id, len(jobs))
            for job in jobs:
                key = job.partition_key
                held[job.token] = key, worker_id, now, until, 0.0, job.task_name, job.weight
                left = (job.lease_expires_at - (job.ready_at or job.enqueued_at)).total_seconds()
                wait = left - lease_seconds
                tenant = tenants.get(key) or counted.tenant(key)
                tenant.leases += 1
                if job.options is not None and STEPS_OPTION in job.options:
                    continue  # It keeps the time at which it first became ready.
                waits = tenant.waits
                waits.counts[bucket_of(wait)] += 1
                if wait > 0.0:  # Clock differences can make it negative.
                    waits.total += wait

    def adopt_lease(self, job: LeasedJob, worker_id: str, lease_seconds: float) -> None:
        """Track a lease that another process handed to this one."""
        now = time.monotonic()
        until = now + lease_seconds
        with self._lock:
            held = job.partition_key, worker_id, now, until, 0.0, job.task_name, job.weight
            self._held[job.token] = held

    def adopt_ended(self, job: JobInfo, token: str) -> None:
        """Track a dead process's lease in order to end it. That process has counted its time."""
        now = time.monotonic()
        age = max(0.0, time.time() - job.leased_at.timestamp()) if job.leased_at else 0.0
        key, worker_id = job.partition_key, job.worker_id or ""
        with self._lock:
            self._held[token] = key, worker_id, now - age, now, age, job.task_name, job.weight

    def track_lease(
        self, token: str, partition_key: str, worker_id: str, *, age: float, lease_seconds: float
    ) -> None:
        """Track a lease granted ``age`` seconds ago, unless this process already knows it."""
        now = time.monotonic()
        with self._lock:
            if token not in self._held:
                if len(self._held) >= _MAX_TRACKED_LEASES:
                    self._evict_oldest()
                held = partition_key, worker_id, now - age, now + lease_seconds, 0.0, None, None
                self._held[token] = held

    def age_and_weight(self, token: str) -> tuple[float, int]:
        """Return a lease's age in seconds and its job's weight, or infinity and 1 if unknown."""
        held = self._held.get(token)
        return (math.inf, 1) if held is None else (time.monotonic() - held[2], held[6] or 1)

    def knows_job(self, token: str) -> bool:
        """Return whether this process has seen the job of a lease, and not only its token."""
        held = self._held.get(token)
        return held is not None and held[5] is not None

    def identify(self, token: str, task_name: str, weight: int) -> None:
        """Add the job's details to a lease from :meth:`track_lease`."""
        with self._lock:
            if held := self._held.get(token):
                self._held[token] = *held[:5], task_name, weight

    def seen(self, worker_id: str) -> None:
        """Record that a worker is alive, even if it has leased nothing."""
        with self._lock:
            self._counted.add_leases(worker_id, 0)

    def _evict_oldest(self) -> None:
        """Stop tracking the oldest leases, which were probably finished by other processes."""
        for token in list(islice(self._held, _MAX_TRACKED_LEASES // 4)):
            del self._held[token]

    def renewed(
        self, renewals: Sequence[Renewal], done: Sequence[bool], lease_seconds: float
    ) -> None:
        """Add elapsed run time to the tenants, so that long jobs are visible while they run."""
        until = time.monotonic() + lease_seconds
        with self._lock:
            for renewal, accepted in zip(renewals, done, strict=True):
                held = self._held.pop(renewal.token, None)
                if held is None:
                    continue
                if not accepted:  # Its outcome may have been saved by a call whose reply was lost.
                    expired = time.monotonic() - 1
                    self._held[renewal.token] = *held[:3], expired, *held[4:]
                    continue
                key, worker_id, since, _, charged, task_name, weight = held
                runtime = renewal.runtime or 0.0
                if runtime > charged:
                    self._counted.tenant(key).worker_seconds += runtime - charged
                    charged = runtime
                token = renewal.new_token or renewal.token
                self._held[token] = key, worker_id, since, until, charged, task_name, weight

    def finished(
        self, outcomes: Sequence[Outcome], done: Sequence[bool], *, keep_leases: bool = False
    ) -> EndedLeases:
        """Count outcomes and run times. Return what is known about the leases.

        Of a stop, only the run time is counted. With ``keep_leases``, the outcomes are retries that
        wait for a Celery message.
        """
        ended: EndedLeases = {}
        if not outcomes:
            return ended
        now = time.monotonic()
        with self._lock:
            counted, runs = self._counted, self._counted.runs
            pop, tenants = self._held.pop, counted.tenants
            for outcome, accepted in zip(outcomes, done, strict=True):
                held = pop(outcome.token, None)
                kind = OutcomeKind.RETRY if outcome.retried else outcome.kind
                if not accepted:
                    counted.refused += 1
                    continue
                runtime, tenant, task_name = outcome.runtime, None, None
                if kind is _RELEASE:
                    _count_release(outcome, held, counted, ended)
                    continue
                if held is not None:
                    key, _, since, _, charged, task_name, weight = held
                    tenant = tenants.get(key) or counted.tenant(key)
                    runtime = now - since if runtime is None else runtime
                    ended[outcome.token] = task_name, key, weight, runtime
                    if runtime > charged:
                        tenant.worker_seconds += runtime - charged
                if runtime is not None:
                    runs.counts[bucket_of(runtime)] += 1
                    runs.total += runtime
                if kind is not _ACK and outcome.is_stop:
                    continue
                _count_outcome(kind, counted, tenant, task_name, runtime)
                if kind is not _ACK:
                    _record_reason(outcome, counted, now, held, keeps_lease=keep_leases)
        return ended

    def reclaimed(self, jobs: Sequence[Reclaimed]) -> None:
        """Count expired leases and the failures they caused."""
        now = time.monotonic()
        with self._lock:
            counted = self._counted
            counted.reclaimed += len(jobs)
            for job in jobs:
                if job.stopped:
                    continue
                if job.dead:
                    tenant = counted.tenant(job.partition_key)
                    _count_outcome(OutcomeKind.FAIL, counted, tenant, job.task_name, None)
                else:
                    error = LEASE_TIMEOUT, "The lease expired."
                    lost = RetriedAttempt(job.job_id, now, "", *error, job.partition_key)
                    counted.attempts.append(lost)

    def failed(self, partition_key: str, task_name: str) -> None:
        """Count a job that has failed without a lease."""
        with self._lock:
            tenant = self._counted.tenant(partition_key)
            _count_outcome(OutcomeKind.FAIL, self._counted, tenant, task_name, None)

    def record_reclaim(self) -> None:
        """Record that reclaim ran."""
        with self._lock:
            self._counted.reclaim_ran = True

    def take(self) -> Counts:
        """Return the counts and reset them."""
        cutoff = time.monotonic() - _EXPIRED_LEASE_SECONDS
        with self._lock:
            counted = self._counted
            self._counted = Counts(attempts=counted.attempts.successor())
            for token in [token for token, held in self._held.items() if held[3] < cutoff]:
                del self._held[token]
        counted.sum_tenants()
        return counted

    def restore(self, counted: Counts) -> None:
        """Restore counts that could not be saved."""
        with self._lock:
            counted.merge(self._counted)
            self._counted = counted

    def holding(self) -> Counter[str]:
        """Count each worker's unexpired leases."""
        now = time.monotonic()
        with self._lock:
            return Counter(held[1] for held in self._held.values() if held[3] >= now)


def _count_release(
    outcome: Outcome, held: _Held | None, counted: Counts, ended: EndedLeases
) -> None:
    counted.released += 1
    if held is not None:  # The job may never have started.
        key, _, _, _, charged, task_name, weight = held
        ended[outcome.token] = task_name, key, weight, outcome.runtime
        if outcome.yielded and outcome.runtime and outcome.runtime > charged:
            counted.tenant(key).worker_seconds += outcome.runtime - charged


def _record_reason(
    outcome: Outcome, counted: Counts, now: float, held: _Held | None, *, keeps_lease: bool
) -> None:
    if outcome.kind is OutcomeKind.RETRY or outcome.retried:
        error = outcome.error_class, outcome.reason
        attempts = counted.message_retries if keeps_lease else counted.attempts
        key, worker_id = ("", "") if held is None else held[:2]
        attempts.append(RetriedAttempt(outcome.job_id, now, worker_id, *error, key))
    elif outcome.cause is Cause.UNKNOWN_TASK:
        counted.unknown_task = True


def _count_outcome(
    kind: OutcomeKind,
    counted: Counts,
    tenant: TenantCounts | None,
    task_name: str | None,
    runtime: float | None,
) -> None:
    if kind is _SNOOZE:  # This includes unregistered tasks, which must not use up MAX_TASKS.
        counted.snoozed += 1
        return
    task = counted.task(task_name)
    if runtime is not None:
        task.runs.counts[bucket_of(runtime)] += 1
        task.runs.total += runtime
    for counters in (counted, task) if tenant is None else (counted, task, tenant):
        if kind is _ACK:
            counters.completed += 1
        elif kind is OutcomeKind.FAIL:
            counters.failed += 1
        else:  # The caller counts releases.
            counters.retried += 1
