"""Track the leases that this process holds, and report their outcomes to the store."""

from __future__ import annotations

import math
import threading
import time
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from dataclasses import dataclass, field
from itertools import islice
from typing import Protocol, TypeVar

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.job.batch_status import owners
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest, Wait, new_prefix
from vtrr_django.exceptions import DataRejected, StoreUnavailable
from vtrr_django.execution.database_wait import DatabaseDown, DatabaseWait
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.logs import Outage, job_extra, label, logger
from vtrr_django.execution.monitor import Monitor
from vtrr_django.execution.rejection import fallback_outcome
from vtrr_django.execution.source import JobSource
from vtrr_django.steps.run import Steps

T = TypeVar("T")

MAX_PENDING_PER_CALL = 100

MAX_UNANSWERED = 10
"""How many unanswered lease calls to remember. In an outage, only the first reach the store."""

PROBLEM_PAUSE = 1.0
MAX_SAVE_ATTEMPTS = 5
"""How often saving one outcome may fail while the store accepts other calls."""

LARGE_RESULT = 256 * 1024
"""A result longer than this may itself cause an apparent outage, such as a closed connection."""

_DISCARDED = "Job %s finished after losing its lease. Its result was discarded."
_IN_DOUBT = (
    "Job %s no longer has its lease. Either its result was saved by a call that got no reply, or "
    "the job was reclaimed."
)

_COUNTED_AS = {
    OutcomeKind.ACK: "succeeded",
    OutcomeKind.FAIL: "failed",
    OutcomeKind.RETRY: "retried",
    OutcomeKind.SNOOZE: "snoozed",
    OutcomeKind.RELEASE: "released",
}


@dataclass(slots=True, eq=False, repr=False)
class Lease:
    """A job that is prefetched, running, or finished but not yet saved.

    It is *prefetched* until it has a ``started_at``, *running* until it has an ``outcome``, and
    then *finished* until the store has accepted that. It is renewed in all three states. Timestamps
    come from ``time.monotonic()``. The flags are independent, because different threads set them,
    and none is ever cleared.

    Attributes:
        overdue: A hard time limit or a forced stop is ending the job, so its result is discarded.
        forced: The worker has accepted a forced stop, which implies ``overdue``.
        thread: The identifier of the job's thread while it runs the job, or else 0.
        lost: The store refused to renew or finish the lease. The job may still be running.
        committing: An atomic job is about to end its own lease, so a refused renewal is no loss.
        saved: The store has the outcome. This is only set where it could be sent again.
        unanswered: A call with the outcome got no reply, so the store may have it.
        dropped_as: Why renewing stopped without a saved outcome, such as "died".
        prefetch: A marker object shared by the jobs that one slot runs one after another.
        in_transaction: ``TENANT_SCOPE`` has opened a transaction around the job.
        steps: Set once the job has called ``step()``, ``iterate()`` or ``state()``.
    """

    job: LeasedJob
    tracker: LeaseTracker
    renewed_at: float
    started_at: float | None = None
    runtime: float | None = None
    outcome: Outcome | None = None
    overdue: bool = False
    forced: bool = False
    thread: int = 0
    lost: bool = False
    committing: bool = False
    saved: bool = False
    unanswered: bool = False
    dropped_as: str = ""
    prefetch: object = None
    save_attempts: int = 0
    in_transaction: bool = False
    steps: Steps | None = None
    received_at: float = field(init=False)

    def __post_init__(self) -> None:
        self.received_at = self.renewed_at

    @property
    def log_extra(self) -> dict[str, str]:
        return job_extra(self.job, self.tracker.worker_id)

    def ended_by_own_call(self) -> bool:
        """Return whether the outcome was sent without a reply, and the lease can't have expired."""
        age = time.monotonic() - self.renewed_at
        return self.unanswered and not self.lost and age < self.tracker.config.lease_seconds

    def release_outcome(self) -> Outcome:
        """Return the outcome that puts the job back at its previous position."""
        job, runtime = self.job, 0.0 if self.started_at is None else None
        return Outcome(kind=OutcomeKind.RELEASE, job_id=job.id, token=job.token, runtime=runtime)


class OtherQueues(Protocol):
    """Decides whether a resumable job yields to another queue of its worker."""

    def want_slot(self, lease: Lease) -> bool: ...
    def claim_slot(self, lease: Lease) -> bool: ...


@dataclass(frozen=True, kw_only=True, slots=True)
class RunnerSetup:
    """What a runner gives its ``LeaseTracker`` when it creates it.

    Attributes:
        store_connections: Lends the calling thread the connections for a call to the store.
        on_wait: Called when the store reports that a rate limit or throttle is holding jobs back.
        before_mark: Called with leases before the worker's shutdown is recorded on them.
        end_process: Ends the process for a job's forced stop. It is None if the runner cannot.
        is_stopping: Returns whether resumable jobs should yield, so that the worker can exit.
        other_queues: The queues that resumable jobs can yield to, if the worker has any.
        interrupts: Whether resumable jobs yield at every opportunity, for tests.
    """

    store_connections: Callable[[], AbstractContextManager[object]] = nullcontext
    on_wait: Callable[[Wait], object] = lambda wait: None
    before_mark: Callable[[Collection[Lease]], object] = lambda leases: None
    end_process: Callable[[Lease], object] | None = None
    is_stopping: Callable[[], bool] = lambda: False
    other_queues: OtherQueues | None = None
    interrupts: bool = False


class LeaseTracker:
    """One worker's leases on one queue.

    If a call to the store fails, its outcomes stay pending and are sent with a later call. An
    outcome may itself be the cause if its result is large or the error isn't ``StoreUnavailable``.
    Such *problem outcomes* are sent separately, so that they don't block the rest.

    If the store rejects an outcome, or it keeps failing while its lease can be renewed, its
    :func:`fallback_outcome` is saved instead. If that fails too, the lease is left to expire.

    Attributes:
        prefix: The start of its lease tokens, by which they are found if this process dies.
        takes_jobs: Whether to lease. Otherwise, the worker only maintains the queue, and doesn't
            count as one of its workers, until it finds that it has a task for it.
        slots: How many jobs the worker can run at once, or 0 if that is unknown or it is stopping.
        renew_if_late: Renews the leases in the calling thread. The renewer sets it when it starts.
        ending: Overdue leases that are renewed until the process ends, so they keep their locks.
        grants_grace: Whether other workers get time to reconnect after a possible outage.
        database: Holds leases back while a Redis queue's database is down, or is None.
        is_costly: Whether the store's last reply asked for fewer and larger leases.
    """

    def __init__(
        self,
        source: JobSource,
        worker_id: str,
        hooks: WorkerHooks,
        setup: RunnerSetup | None = None,
        prefix: str = "",
    ) -> None:
        self.source = source
        self.name = source.name
        self.config = source.config
        self.propagators = source.propagators
        self.worker_id = worker_id
        self.hooks = hooks
        self.setup = setup or RunnerSetup()
        self.prefix = prefix
        self.takes_jobs = True
        self.slots = 0
        self.renew_if_late: Callable[[], object] = lambda: None
        self.ending: set[Lease] = set()
        self.grants_grace = False
        self.database: DatabaseWait | None = None
        self.is_costly = False
        self.log_extra = {"queue": self.name, "worker_id": worker_id}
        self.outage = Outage(f"leasing jobs from queue {self.name}", self.log_extra)
        self.outage.lasts = lambda: self.waits_for_database
        self.monitor = Monitor(source, hooks, worker_id, self.log_extra)
        self._lock = threading.Lock()
        self._held: set[Lease] = set()
        self._pending: deque[Lease] = deque()
        self._problems: deque[Lease] = deque()
        self._problems_due = 0.0
        self._unanswered_prefixes: deque[str] = deque()
        self._counts: Counter[str] = Counter()

    def before_threads_start(self) -> None:
        """Turn on what needs background threads. Only maintenance ends a wait for the database."""
        self.monitor.enabled = self.grants_grace = True
        self.database = self.source.database_wait

    def finish_and_lease(
        self, finished: list[Lease], *prefetches: int, stale: bool = False
    ) -> list[Lease]:
        """Save the outcomes of ``finished`` and lease jobs in one call.

        ``prefetches`` has the number of jobs to lease for each free slot. Return the new leases.
        Pass ``stale`` if this thread's connections have been idle and need a check.
        """
        if self._pending:
            finished = [*finished, *islice(drain(self._pending), MAX_PENDING_PER_CALL)]
        try:
            with untraced(), repeatable():
                if stale:
                    self.hooks.before_store()
                if not self.takes_jobs:
                    self.takes_jobs = self.source.find_tasks()
                    if not self.takes_jobs:
                        return []
                if any(prefetches):
                    self.recover()
                if self._problems:
                    self._save_problems()
                return self._save(finished, prefetches)
        except StoreUnavailable:
            for lease in (one for one in finished if not one.saved):
                is_large = lease.outcome and len(lease.outcome.result or "") > LARGE_RESULT
                (self._problems if is_large else self._pending).append(lease)
            raise
        except BaseException:
            self._problems.extend(finished)
            raise

    @property
    def waits_for_database(self) -> bool:
        return self.database is not None and self.database.is_down

    def check_database(self) -> None:
        """Find out whether a job's error was caused by an outage. Its transaction must be over."""
        if self.database is None:
            return
        try:
            with untraced(), repeatable(), self.setup.store_connections():
                self.hooks.before_store()
                self.database.after_error()
        except Exception as error:  # noqa: BLE001 - it must not change the job's outcome
            self.outage.failed(error)

    def recover(self) -> None:
        """Renew leases whose renewal is late, and release jobs whose lease reply never arrived.

        Call this before reclaiming. This worker would otherwise reclaim its own running jobs, or
        grant a grace period to leases that no worker holds.
        """
        self.renew_if_late()
        for prefix in drain(self._unanswered_prefixes):
            try:
                self.source.release_unreceived(prefix)
            except StoreUnavailable:
                self._unanswered_prefixes.appendleft(prefix)
                raise

    def _save(self, finished: Sequence[Lease], prefetches: Sequence[int] = ()) -> list[Lease]:
        """Send outcomes together, or one at a time if the store rejects any of them."""
        finished = [lease for lease in finished if not lease.saved]
        try:
            return self._send(finished, prefetches)
        except DataRejected:
            if not finished:
                raise
        for lease in finished:
            try:
                self._send([lease])
            except DataRejected as error:
                self._send_fallback(lease, error)
            lease.saved = True
        return self._send([], prefetches)

    def _send_fallback(self, lease: Lease, error: BaseException) -> None:
        original = lease.outcome
        lease.outcome = fallback = fallback_outcome(original or lease.release_outcome(), error)
        try:
            self._send([lease])
        except BaseException:
            lease.outcome = original
            raise
        logger.error(
            'The outcome of job %s could not be stored in full, and was saved as "%s": %s',
            label(lease.job),
            fallback.kind.value,
            error,
            extra=lease.log_extra,
        )

    def _send(self, finished: Sequence[Lease], prefetches: Sequence[int] = ()) -> list[Lease]:
        """Save outcomes and lease jobs. Raise DatabaseDown instead of leasing during an outage."""
        if (database := self.database) is None or not any(prefetches):
            return self._exchange(finished, prefetches)[0]
        problem = database.problem
        leases, needs_check = self._exchange(finished, () if problem else prefetches)
        if not (problem or needs_check):
            return leases
        for lease in finished:
            lease.saved = True
        if problem:
            raise DatabaseDown(f"Jobs need the database, so this worker waits for it. {problem}")
        self.hooks.before_store()
        database.verify()
        return self._send([], prefetches)

    def _exchange(
        self, finished: Sequence[Lease], prefetches: Sequence[int]
    ) -> tuple[list[Lease], bool]:
        """Make one call. Return the new leases, and whether the database must be checked first."""
        count, checks_database = sum(prefetches), self.database is not None
        if not finished and not count:
            return [], False
        outcomes = [lease.outcome or lease.release_outcome() for lease in finished]
        sizes, prefix = tuple(filter(None, prefetches)), self.prefix + new_prefix()
        lease_for = self.worker_id, self.config.lease_seconds

        def send(deadline: float = math.inf) -> LeaseReply:
            fields = outcomes, count, *lease_for, sizes, self.slots, prefix, deadline
            return self.source.exchange(
                LeaseRequest(
                    *fields, checks_database=checks_database, renews_often=self.config.heartbeat
                )
            )

        try:
            reply = self.source.with_grace(send) if count and self.grants_grace else send()
        except (StoreUnavailable, SystemExit):  # Celery's handler of SIGTERM raises the second.
            for lease in finished:
                lease.unanswered = True
            if count:
                self._release_later(prefix)
            raise
        if reply.is_partial:
            self._release_later(prefix)
        now = time.monotonic()
        leases = [Lease(job, self, now) for job in reply.jobs]
        self.settle(finished, outcomes, reply.accepted, leases)
        self.is_costly = reply.is_costly
        if reply.wait:
            self.setup.on_wait(reply.wait)
        return leases, reply.needs_database_check

    def _release_later(self, prefix: str) -> None:
        if len(self._unanswered_prefixes) < MAX_UNANSWERED:
            self._unanswered_prefixes.append(prefix)

    @property
    def reported_slots(self) -> int:
        """This worker's slots for ``RESERVE``. A stopping worker only counts busy slots."""
        return self.slots or len(self.held())

    @property
    def reported_id(self) -> str:
        """The worker to record as alive in the queue's statistics, or ""."""
        return self.worker_id if self.takes_jobs else ""

    def report_slots(self) -> None:
        if self.takes_jobs:
            self.source.report_slots(self.worker_id, self.reported_slots)

    def save_now(self, lease: Lease, outcome: Outcome) -> None:
        """Save one job's outcome now. If that fails, the worker's next call to the store does."""
        if lease.saved:
            return
        lease.outcome = outcome
        try:
            self.hooks.after_job()  # The job may have left a transaction open.
            with self.setup.store_connections(), repeatable():
                self._save([lease])
        except Exception as error:  # noqa: BLE001 - the caller's next call tries again
            self.outage.failed(error)
        else:
            lease.saved = True

    def settle(
        self,
        finished: Sequence[Lease],
        outcomes: Sequence[Outcome],
        results: Sequence[bool],
        new: Sequence[Lease] = (),
    ) -> None:
        """Track ``new`` leases instead of ``finished``. ``results`` marks the saved outcomes."""
        rejected = []
        with self._lock:
            self._held.difference_update(finished)
            self._held.update(new)
            for lease, outcome, accepted in zip(finished, outcomes, results, strict=False):
                if accepted or lease.ended_by_own_call():
                    self._counts["stopped" if outcome.is_stop else _COUNTED_AS[outcome.kind]] += 1
                elif outcome.kind is not OutcomeKind.RELEASE or outcome.yielded:
                    self._counts["lost"] += 1
                    rejected.append(lease)
        if self.monitor.has_run_members:
            # On Redis, a process that does no maintenance may be the one to archive these jobs.
            batches = (owner for one in finished for owner in owners(one.job.options))
            self.source.members_ended(filter(None, batches))
        for lease in rejected:
            if not lease.lost:
                in_doubt = lease.unanswered or (lease.committing and not lease.saved)
                message = _IN_DOUBT if in_doubt else _DISCARDED
                logger.warning(message, label(lease.job), extra=lease.log_extra)
            lease.lost = True

    def _save_problems(self) -> None:
        """Save outcomes that may have made a call fail, one per call. Only raise in an outage."""
        if time.monotonic() < self._problems_due:
            return
        self._problems_due = time.monotonic() + PROBLEM_PAUSE
        for lease in islice(drain(self._problems), min(len(self._problems), MAX_PENDING_PER_CALL)):
            ended = False
            try:
                ended = self._save_problem(lease)
            finally:
                if not ended:
                    self._problems.append(lease)

    def _save_problem(self, lease: Lease) -> bool:
        try:
            self._save([lease])
        except BaseException as error:  # noqa: BLE001 - the renewal shows whether the store works
            renewal = Renewal(job_id=lease.job.id, token=lease.job.token, runtime=lease.runtime)
            self.source.renew_many([renewal])
            lease.save_attempts += 1
            if lease.save_attempts < MAX_SAVE_ATTEMPTS:
                return False
            self._give_up(lease, error)
        return True

    def _give_up(self, lease: Lease, error: BaseException) -> None:
        attempts, lease.save_attempts = lease.save_attempts, 0
        try:
            self._send_fallback(lease, error)
        except StoreUnavailable:
            raise  # The outcome may not be the problem after all.
        except BaseException:  # noqa: BLE001 - there is nothing left to try
            self.drop(lease, "lost")
            logger.exception(
                "Gave up after %d attempts to save the result (%s) of job %s. The job will "
                "be reclaimed when its lease expires.",
                attempts,
                lease.outcome and lease.outcome.kind.value,
                label(lease.job),
                extra=lease.log_extra,
            )

    def defer(self, finished: Iterable[Lease]) -> None:
        self._pending.extend(finished)

    @property
    def has_pending(self) -> bool:
        return bool(self._pending or self._problems)

    def flush(self) -> None:
        if not self.has_pending:
            return
        try:
            self.finish_and_lease([], 0, stale=True)
        except Exception as error:  # noqa: BLE001 - the outcomes stay pending
            self.outage.failed(error)
        if not self.has_pending:
            self.outage.recovered()

    @repeatable()
    def release_all(self) -> int:
        """Save finished jobs and release all others. Return the number released."""
        held = self.held()
        if held:
            self.hooks.before_store()
            self._save(held)
        return sum(lease.outcome is None for lease in held)

    def adopt(self, job: LeasedJob) -> Lease:
        """Track a lease that was taken elsewhere and has just been renewed."""
        lease = Lease(job, self, time.monotonic())
        with self._lock:
            self._held.add(lease)
        return lease

    def drop(self, lease: Lease, reason: str | None) -> None:
        """Stop renewing a lease. ``reason`` is a ``WorkerSummary`` count to raise, like "lost"."""
        with self._lock:
            if lease in self._held:
                self._held.remove(lease)
                if reason:
                    self._counts[reason] += 1
                    lease.dropped_as = reason

    def mark_lost(self, lease: Lease) -> bool:
        """Record that a renewal was refused. Return False if the job has finished meanwhile."""
        with self._lock:
            if lease.outcome is not None or lease.committing or lease not in self._held:
                return False
            self._held.remove(lease)
            lease.lost = True
            return True

    def held(self) -> list[Lease]:
        with self._lock:
            return list(self._held)

    def counts(self) -> Counter[str]:
        """Return the number of ended leases, keyed by the field names of ``WorkerSummary``."""
        with self._lock:
            return self._counts.copy()


def count_released(leases: Iterable[Lease]) -> int:
    """Count the jobs that were released before they started, or have yielded."""
    return sum(1 for lease in leases if lease.outcome and lease.outcome.kind is OutcomeKind.RELEASE)


def drain(leases: deque[T]) -> Iterator[T]:
    """Pop and yield a deque's items. Several threads can do this at once without a lock."""
    while leases:
        try:
            yield leases.popleft()
        except IndexError:
            return
