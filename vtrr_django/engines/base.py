"""The contract between a queue and its store. ``tests/contract`` checks every engine against it.

Arguments are already validated. Engines don't log or send signals, and they don't expose
connections, keys or querysets.
"""

from __future__ import annotations

import math
import time
from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any, Final

from vtrr_django.db.store import Store
from vtrr_django.domain.job import (
    Due,
    Expiry,
    JobInfo,
    JobPage,
    LeasedJob,
    NewJob,
    OrphanedJobs,
    Outcome,
    PartitionStats,
    QueueStats,
    Reclaimed,
    Renewal,
)
from vtrr_django.domain.job.lock_shortcuts import LockShortcuts
from vtrr_django.domain.job.locks import Place
from vtrr_django.domain.job.merging import Change, StoredJob
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.job.stores import Census, Inventory
from vtrr_django.domain.job.task_pauses import NO_PAUSES, TaskPauses
from vtrr_django.domain.leasing.listener import Listener
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.domain.leasing.steps_turns import Standings
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.exceptions import count_progress


class Unset:
    """Type of :data:`UNSET`."""

    def __repr__(self) -> str:
        return "UNSET"


UNSET: Final = Unset()
"""Leaves a partition's setting unchanged, whereas None resets it to the queue's default."""


NO_SHARES: Final[Mapping[str, float]] = {}


class Engine(ABC):
    """One queue in one store. ``name`` is the queue's name, and ``config`` has its settings.

    Every method raises :class:`~vtrr_django.exceptions.StoreUnavailable` if the store is
    unreachable or still busy after the engine's own retries. If repeating a write cannot help
    because of a job's data, it stores nothing and raises ``DataRejected`` instead.

    A ``shares`` argument has the values of the ``SHARES`` setting for the partitions involved. A
    share set by an operator takes precedence. Class methods take engines that use the same store.
    """

    transaction_alias: str | None = None
    """The database whose open transaction an enqueue joins, if any."""

    store_id: str
    """Names the store in the rows of batches, locks and steps."""

    can_lose_jobs: bool = False
    """Whether the store can be emptied while the database is not, and has a :meth:`census`."""

    counts_together: bool = False
    """Whether :meth:`depths`, :meth:`dues` and :meth:`each_job` query many queues at once."""

    set_aside_cursor: str
    """Where :meth:`jobs` begins to list the jobs that are set aside."""

    last_pauses: TaskPauses = NO_PAUSES
    """The result of :meth:`task_pauses`. A lease, a count and :meth:`standings` also read it."""

    pauses_read_at: float = -math.inf
    """The ``time.monotonic()`` of that reading."""

    lock_shortcuts = LockShortcuts()

    records: Any = None
    """The ``RedisRecords`` of a Redis engine. Read it with ``limits.unsent.redis_records()``."""

    changed_batches: set[str]
    """The ids of batches whose members ended in this process. The queue checks and clears them."""

    on_reclaimed: Callable[[Sequence[Reclaimed]], None]
    """Called after the commit whenever expired leases are reclaimed."""

    on_requeued: Callable[[Sequence[NewJob]], None]
    """Called with stored requeued jobs, to merge unique ones with their live duplicates."""

    on_removed: Callable[[Sequence[str]], None]
    """Called with the ids of cancelled jobs, or at least of those whose payload has a lock."""

    on_left_undone: Callable[[Exception], None]
    """Called with an error that followed a committed lease or finish. Reclaim does the rest."""

    on_rebuilding: Callable[[float], object]
    """Called to restore a Redis queue's jobs from their records, for about this many seconds."""

    shares_of: Callable[[Collection[str]], Mapping[str, float]]
    """Looks up ``SHARES`` for new partitions. It omits failed lookups and never raises."""

    on_unknown_plans: Callable[[Collection[str]], None]
    """Called after the commit with waiting partitions whose limits need :meth:`declare`."""

    batches_keeping_results: Callable[[Collection[str]], set[str]]
    """Given the ids of batches, returns those whose members' results must not be pruned yet."""

    holds_messages: Callable[[], bool]
    """Returns whether the jobs are the messages of Celery's own tasks, from ``make_fair()``."""

    def __init__(self, name: str, config: QueueConfig) -> None:
        self.name = name
        self.config = config
        self.changed_batches = set()
        self.on_reclaimed = lambda reclaimed: None
        self.on_requeued = lambda jobs: None
        self.on_removed = lambda ids: None
        self.on_left_undone = lambda error: None
        self.on_rebuilding = lambda seconds: None
        self.shares_of = lambda partition_keys: NO_SHARES
        self.on_unknown_plans = lambda partition_keys: None
        self.batches_keeping_results = set
        self.holds_messages = lambda: False

    @property
    def is_reliable(self) -> bool:
        """Whether enqueues save job records. A queue in the database doesn't need them."""
        return self.config.reliable_enqueue and self.records is not None

    def lock_for_writing(self) -> None:
        """Call this before a read that precedes a write, which SQLite would otherwise refuse."""
        if self.transaction_alias is not None:
            Store(self.transaction_alias).lock_for_writing()

    @abstractmethod
    def enqueue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        """Store all jobs or none, and return their ids in order.

        A job is skipped, and the existing id returned, if a live or finished job of its partition
        has its ``msg_id``, or has its ``given_id`` and the same task and payload. If a different
        job has the id, or another task the ``msg_id``, this raises ``DuplicateJobError``.

        With ``rerun_finished_ids``, the id of a finished job can be used again. The history keeps
        the earlier run until the new one finishes and replaces it.
        """

    @abstractmethod
    def known(self, jobs: Sequence[NewJob]) -> list[str | None]:
        """Return the id of the live or finished job matching each job, as in :meth:`enqueue`."""

    def verify(self) -> None:  # noqa: B027 - it is optional
        """Restore the operators' settings if the store has lost them."""

    def save_settings(self) -> None:  # noqa: B027 - it is optional
        """Copy all of the operators' settings to the database, if :meth:`verify` needs them."""

    def finish_enqueues(self) -> None:  # noqa: B027 - it is optional
        """Store the remaining jobs of large enqueues that were interrupted after their commit."""

    @abstractmethod
    def duplicates(self, jobs: Sequence[NewJob]) -> list[str | None]:
        """Like :meth:`known`, but return None for jobs that :meth:`enqueue` would run again."""

    @abstractmethod
    def take_msg_id(self, job_id: str, token: str, msg_id: str, spare: str) -> bool:
        """Replace a leased job's ``msg_id``. Return False if another leased job has the new one.

        If a waiting job has it, that job's ``msg_id`` becomes ``spare`` plus its own id. It also
        returns False if ``token`` no longer holds the lease.
        """

    @abstractmethod
    def read_jobs(self, ids: Sequence[str] = (), msg_ids: Sequence[str] = ()) -> list[StoredJob]:
        """Return the live jobs that have these ids or ``msg_id`` values, in any order."""

    def ids_with_prefix(self, prefix: str) -> list[str]:
        """Return the ids of up to 1,000 live jobs with this ``msg_id`` prefix, if it is indexed."""
        return []

    @abstractmethod
    def change_jobs(self, changes: Sequence[Change]) -> list[bool]:
        """Atomically apply each change: update a unique job, and delete the duplicates it absorbs.

        No job is in two ``changes``. Return False for a change if a job is locked (don't wait) or
        differs from what was read, or another job has its new ``msg_id``. In batches, the changed
        job replaces those it absorbs.
        """

    @abstractmethod
    def job_states(self, ids: Sequence[str]) -> dict[str, State]:
        """Return the state of each of these jobs that is scheduled, ready or leased."""

    @abstractmethod
    def reschedule(self, ids: Sequence[str], delay: float) -> list[str]:
        """Make scheduled jobs due in ``delay`` seconds, or ready if that is 0. Return their ids.

        Skip jobs in other states, and those that another transaction has locked.
        """

    @abstractmethod
    def make_ready(self, places: Mapping[str, Place]) -> list[str]:
        """Like :meth:`reschedule` without a delay, but with a place for each job id."""

    @abstractmethod
    def raise_priorities(self, priorities: Mapping[str, int]) -> list[str]:
        """Give live jobs at least these priorities. Return the ids that need no other attempt."""

    def held_ids(self, sample: int | None = None) -> list[str]:
        """Return the jobs that may be waiting for a lock, or a random ``sample`` of them.

        Only a store that can lose writes while the database keeps them needs to track these.
        """
        return []

    def held_jobs(self, ids: Sequence[str]) -> list[JobInfo]:
        """Return those of the :meth:`held_ids` that are among ``ids``, and are still held."""
        return []

    @abstractmethod
    def exchange(self, request: LeaseRequest) -> LeaseReply:
        """Save the request's outcomes and then lease jobs in fair order, in one round trip.

        A lease first makes a limited number of due scheduled jobs ready, and reclaims expired
        leases. One partition's due jobs must not keep another's from becoming ready.
        """

    def finish(self, outcomes: Sequence[Outcome]) -> list[bool]:
        """End leases as the outcomes specify. Return False for each lost lease; apply the rest.

        ``ACK`` completes the job, and ``FAIL`` keeps it as a failed job. ``RETRY`` and ``SNOOZE``
        make it due after ``delay``, and ``RETRY`` also adds one to its ``delivery_count``.
        ``RELEASE`` makes it ready in its former place.
        """
        return self.exchange(LeaseRequest(outcomes)).accepted

    @classmethod
    @abstractmethod
    def open_listener(cls, engines: Sequence[Engine]) -> Listener | None:
        """Open a connection that reports these engines' new jobs. Return None to only poll."""

    @classmethod
    @abstractmethod
    def idle_queues(cls, engines: Sequence[Engine]) -> set[str]:
        """Return the names of queues that are known to have nothing to lease or to reclaim."""

    @classmethod
    def queues_without_held(cls, engines: Sequence[Engine]) -> set[str]:
        """Return the names of queues that are known to have no :meth:`held_ids`."""
        return {engine.name for engine in engines if not engine.held_ids(1)}

    @classmethod
    def queues_without_records(cls, engines: Sequence[Engine]) -> set[str]:
        """Return the names of queues whose store is known to hold nothing that needs a record."""
        return {engine.name for engine in engines}

    @classmethod
    def archived_queues(cls, engines: Sequence[Engine]) -> set[str]:
        """Return the names of queues that are known to have nothing to :meth:`archive`."""
        return set()

    @abstractmethod
    def renew(self, renewals: Sequence[Renewal], *, lease_seconds: float) -> list[bool]:
        """Extend leases to ``lease_seconds`` from now. Return False for each lost lease.

        An expired lease can be renewed until it is reclaimed.
        """

    @abstractmethod
    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        """Record whether the worker of ``leases``, a map of tokens to job ids, is shutting down.

        If such a lease expires, its job keeps its position and counts no timeout. This applies to
        one token only. It doesn't extend the lease, and :meth:`expire` ignores it.
        """

    @abstractmethod
    def grant_grace(self, seconds: float, gap: float) -> None:
        """Make leases last at least ``seconds`` from now, so that their workers can reconnect.

        Skip leases that expired more than ``gap`` seconds ago, or have not been renewed since their
        last grace period.
        """

    @abstractmethod
    def reclaim(self, limit: int = 1000, deadline: float = math.inf) -> list[Reclaimed]:
        """Reclaim up to ``limit`` expired leases, make due jobs ready, and repair after crashes.

        Leases are left alone after ``deadline``, which is a ``time.monotonic()``.
        """

    @abstractmethod
    def leases_with_prefix(self, prefix: str) -> dict[str, str]:
        """Map each lease token that starts with ``prefix`` to its job's id.

        This includes expired leases until they are reclaimed. An empty prefix matches nothing.
        """

    @abstractmethod
    def lease_tokens(self, ids: Sequence[str]) -> dict[str, str]:
        """Return the lease token of each of these jobs that is leased, by job id."""

    @abstractmethod
    def replace_payload(self, job: JobInfo, payload: str) -> bool:
        """Change a leased job's payload, for its later leases. Return False if it is not leased."""

    @abstractmethod
    def standings(self, partition_keys: Collection[str], job: LeasedJob | None = None) -> Standings:
        """Return which of these partitions are paused, and which partitions are next to be served.

        Given a running ``job`` of one of them, add its partition's and the queue's virtual times,
        and the seconds of its run time already counted. They decide whether it should yield.
        """

    @abstractmethod
    def advance(self, partition_key: str, amount: float) -> None:
        """Add to the virtual time of a partition that has a leased job."""

    @abstractmethod
    def reset_timeouts(self, job_id: str, token: str) -> None:
        """Set a leased job's count of expired leases to 0, if ``token`` still holds the lease."""

    @abstractmethod
    def fail_ready(self, job_id: str, reason: str, error_class: str) -> bool:
        """Fail a ready job without leasing it, even if it is paused. Return False otherwise."""

    @abstractmethod
    def expire(self, expiries: Sequence[Expiry]) -> list[Reclaimed]:
        """Reclaim these leases now, except those that have already ended.

        A job without a ``reason`` keeps its position in the backlog and never fails. Any other job
        is treated as in :meth:`reclaim`, but fails with the given reason and traceback.
        """

    @abstractmethod
    def skip_limits(self) -> None:
        """For tests, end all throttles and fill the tenants' token buckets."""

    @abstractmethod
    def skip_delay(self) -> bool:
        """For tests, move scheduled jobs forward until one is due. Return False if none exist."""

    def archive(self, limit: int = 1000) -> int:
        """Move about ``limit`` finished jobs from the store to the SQL history. Return how many."""
        return 0

    @abstractmethod
    def prune_in_chunks(self, chunk: int = 1000) -> Iterator[Mapping[str, int]]:
        """Trim the history and expired results, and yield the counts of each ``chunk`` of rows."""

    def pause(
        self, partition_key: str | None = None, *, shares: Mapping[str, float] = NO_SHARES
    ) -> None:
        """Stop leasing from one partition, or from the whole queue if the key is None."""
        self._set_paused(partition_key, True, shares)

    def resume(
        self, partition_key: str | None = None, *, shares: Mapping[str, float] = NO_SHARES
    ) -> None:
        """Undo :meth:`pause` and :meth:`throttle`."""
        self._set_paused(partition_key, False, shares)

    @abstractmethod
    def _set_paused(
        self, partition_key: str | None, paused: bool, shares: Mapping[str, float]
    ) -> None:
        """Implement :meth:`pause` and :meth:`resume`."""

    @abstractmethod
    def set_partition(
        self,
        partition_key: str,
        *,
        share: float | Unset | None = UNSET,
        limit: int | Unset | None = UNSET,
        shares: Mapping[str, float] = NO_SHARES,
    ) -> None:
        """Set a partition's share or concurrency limit. This also affects waiting jobs."""

    @abstractmethod
    def task_pauses(self) -> TaskPauses:
        """Return the paused tasks. Leases ignore them, so the queue must set their jobs aside."""

    def _remember(self, pauses: TaskPauses, read_at: float | None = None) -> TaskPauses:
        self.last_pauses, self.pauses_read_at = pauses, read_at or time.monotonic()
        return pauses

    @abstractmethod
    def replace_task_pauses(self, old: TaskPauses, new: TaskPauses) -> bool:
        """Store ``new``, and return False instead if the store no longer has ``old``."""

    @abstractmethod
    def set_aside(self, ids: Sequence[str], pauses: TaskPauses) -> list[str]:
        """Set ready jobs aside and return their ids, unless the store no longer has ``pauses``.

        That check is atomic, so no job is set aside after its task was resumed. Skip the jobs that
        another transaction has locked.
        """

    @abstractmethod
    def restore(self, ids: Sequence[str]) -> list[str]:
        """Return the jobs that were set aside to their places, and return their ids."""

    @abstractmethod
    def set_rate(self, partition_key: str, rate: Rate | None) -> None:
        """Set a partition's own rate, or remove it. ``domain.leasing.limits`` has the rules."""

    @abstractmethod
    def declare(self, plans: Mapping[str, Plan]) -> None:
        """Store each partition's ``PARTITION_RATE`` and ``PARTITION_LIMIT``, given by its key."""

    @abstractmethod
    def throttle(self, partition_key: str | None, seconds: float) -> None:
        """Block a partition, or the queue if None, for ``seconds``. A longer throttle remains."""

    @abstractmethod
    def cancel(self, ids: Sequence[str]) -> list[str]:
        """Delete ready and scheduled jobs, and return their ids. Leased jobs are not affected."""

    @abstractmethod
    def purge(self, partition_key: str | None = None) -> int:
        """Remove all ready and scheduled jobs (of one partition); return how many."""

    @abstractmethod
    def erase(self, partition_key: str) -> Iterator[Mapping[str, int]]:
        """Delete a partition's finished jobs.

        Work in small chunks, and yield after each with the number of "completed", "failed" or
        "results" that it deleted.
        """

    @abstractmethod
    def erase_partition(self, partition_key: str) -> None:
        """Delete a partition's records, including its pause, unless it has live jobs."""

    @abstractmethod
    def requeue(self, ids: Sequence[str], *, shares: Mapping[str, float] = NO_SHARES) -> list[str]:
        """Make failed jobs ready with their attempts reset, and return their ids.

        A job loses its ``msg_id`` if an unfinished job or an older job in this call has it. If a
        job is already enqueued, only its failed row is deleted. ``on_requeued`` merges duplicate
        unique jobs. The members of cancelled batches are skipped.
        """

    @abstractmethod
    def discard(self, ids: Sequence[str]) -> list[str]:
        """Delete failed jobs and return their ids, except those in :meth:`live_ids`."""

    @abstractmethod
    def stats(self) -> QueueStats:
        """Count live and finished jobs."""

    @abstractmethod
    def depth(self) -> QueueStats:
        """Count only live jobs. The completed and failed counts are 0."""

    def status(self) -> QueueStats:
        """Like :meth:`depth`, but the numbers of waiting jobs and partitions may be left at 0."""
        return self.depth()

    @classmethod
    def depths(cls, engines: Sequence[Engine]) -> list[QueueStats]:
        """Return :meth:`depth` for each engine."""
        return [engine.depth() for engine in engines]

    @abstractmethod
    def due(self, depth: QueueStats) -> Due:
        """Return whether limits or pauses block all ready jobs, and if scheduled ones are late."""

    @classmethod
    def dues(cls, engines: Sequence[Engine], depths: Sequence[QueueStats]) -> list[Due]:
        """Return :meth:`due` for each engine."""
        return [engine.due(depth) for engine, depth in zip(engines, depths, strict=True)]

    @classmethod
    def strays(cls, engines: Sequence[Engine]) -> list[OrphanedJobs]:
        """Return the orphaned jobs in these engines' store. A limited scan may miss some.

        Databases are checked separately by ``sql.orphans``, even if no queue uses them.
        """
        return []

    def replication_problem(self) -> str:
        """Explain why missing replicas make enqueues fail. Return "" if they don't."""
        return ""

    def memory_use(self) -> float:
        """Return the fraction of the store's memory limit in use. It is 1 only if enqueues fail."""
        return 0.0

    def evicts_keys(self) -> bool:
        """Return whether the store frees memory by itself, and may therefore always look full."""
        return False

    def memory_advice(self) -> str:
        """Return what else stops if the store's memory is full, and what to do then, or ""."""
        return ""

    def stuck_partitions(self, partition_keys: Sequence[str]) -> list[str]:
        """Return the given partitions that get no turn because a transaction keeps them locked."""
        return []

    @abstractmethod
    def is_at_limit(self) -> bool:
        """Return whether the queue has as many leased jobs as its ``LIMIT`` allows."""

    @abstractmethod
    def count_waiting(self, partition_keys: Sequence[str], most: int) -> dict[str, int]:
        """Count each partition's waiting jobs without locking. A count may stop at ``most``."""

    @abstractmethod
    def waiting_share(self) -> float:
        """Return the sum of the shares of the partitions that can run a job, or an estimate."""

    def waiting(self) -> int:
        """Return the number of ready jobs, or 0 if the queue is paused."""
        depth = self.depth()
        return 0 if depth.paused else depth.ready

    @abstractmethod
    def partitions(
        self, *, partition_key: str | None = None, limit: int = 1000
    ) -> list[PartitionStats]:
        """Return partitions that have live jobs or settings, most ready jobs first."""

    @abstractmethod
    def paused_partitions(self, partition_keys: Collection[str]) -> set[str]:
        """Return those partitions that have a pause of their own. This writes nothing."""

    @abstractmethod
    def jobs(
        self,
        state: State,
        *,
        partition_key: str | None = None,
        after: str | None = None,
        limit: int = 50,
    ) -> JobPage:
        """Return a page of ready, scheduled or leased jobs.

        Ready jobs are ordered by the bytes of their partition key and then in running order.
        Scheduled jobs are ordered by due time, and leased jobs by expiry. Each call does a limited
        amount of work, so a filtered page can be short or empty and still have a next page. Jobs
        that change state between calls may be missed or repeated.

        ``after`` must be None or a cursor from the same listing, or this raises ValidationError.
        """

    @abstractmethod
    def enqueue_times(
        self, state: State, key: str | None, tasks: Collection[str], after: str | None, limit: int
    ) -> tuple[dict[str, datetime | None], str | None]:
        """Return the ids and enqueue times on a page of :meth:`jobs`, and the next cursor.

        Unless ``tasks`` is empty, omit the jobs of other tasks.
        """

    def job(self, job_id: str) -> JobInfo | None:
        """Return a ready, scheduled or leased job, or None."""
        return next(iter(self.jobs_by_id([job_id]).values()), None)

    @abstractmethod
    def jobs_by_id(self, ids: Sequence[str]) -> dict[str, JobInfo]:
        """Return :meth:`job` for those ids that have one."""

    @abstractmethod
    def find(self, job_id: str) -> JobStatus | None:
        """Return the live job with this id, or else its latest finished run."""

    @classmethod
    def each_job(cls, engines: Sequence[Engine], job_id: str) -> list[JobInfo | None]:
        """Return :meth:`job` for each engine."""
        return [engine.job(job_id) for engine in engines]

    @abstractmethod
    def dead_letters(self, ids: Sequence[str]) -> list[NewJob]:
        """Return failed jobs in the order of ``ids``."""

    @abstractmethod
    def live_ids(self, ids: Sequence[str]) -> set[str]:
        """Return the ids of waiting or running jobs."""

    def request_database_check(self, requested: bool) -> None:  # noqa: B027 - it is optional
        """Set whether requests with ``checks_database`` get no jobs, but a request to check it."""

    @abstractmethod
    def inventory(self) -> Inventory:
        """Return the job counts, and the settings that operators have made in this store."""

    def census(self, *, remember: bool) -> Census:
        """Count the jobs and check for a loss. With ``remember``, the caller saves a change."""
        raise NotImplementedError

    def store_aliases(self) -> set[str]:
        """Return each :attr:`store_id` under which processes have reached this store."""
        return {self.store_id}

    def add_store_alias(self) -> None:  # noqa: B027 - it is optional
        """Add this engine's :attr:`store_id` to the :meth:`store_aliases` of other processes."""

    @abstractmethod
    def failed_job_ids(self, partition_key: str) -> list[str]:
        """Return one tenant's failed job ids, oldest first."""


def add_up_pruned(chunks: Iterator[Mapping[str, int]]) -> dict[str, int]:
    """Run the chunks of :meth:`Engine.prune_in_chunks`, and return their totals."""
    pruned = Counter(completed=0, failed=0)
    with count_progress(pruned.total):
        for counts in chunks:
            pruned.update(counts)
    return dict(pruned)
