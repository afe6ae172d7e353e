"""The immutable values that queues and engines exchange.

Timestamps are aware UTC datetimes from the store's clock. Durations are in seconds.
"""

from __future__ import annotations

import enum
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import Any, NamedTuple

from vtrr_django.domain.attempts import Attempt
from vtrr_django.domain.job.batch_status import BATCH_OPTION
from vtrr_django.domain.job.progress import LISTENERS, STOPPED, check_progress
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.steps import StepMethods
from vtrr_django.domain.job.task_pauses import NO_PAUSES, SET_ASIDE_SECONDS, TaskPauses
from vtrr_django.domain.payloads.payload import restore_arguments, same_arguments
from vtrr_django.exceptions import DuplicateJobError, JobStopped


class NewJob(NamedTuple):
    """A validated job that is about to be stored.

    This is a named tuple because a frozen dataclass takes three times as long to create.

    Attributes:
        payload: The JSON text ``{"args": [...], "kwargs": {...}}``, which is stored unchanged.
            It can also have ``options`` and ``metadata``.
        partition_key: The tenant, or ``""`` if there is none.
        delay: The seconds until the job is due, by the store's clock.
        due_at: An alternative to ``delay``. A time in the past makes the job ready immediately.
        msg_id: The caller's idempotency key, and later the key that is stored. See ``msg_ids``.
        given_id: Whether the caller chose ``id``, so that it must be checked for duplicates.
        delivery_count: The attempts that an imported job has already used.
        receipt: The token of its record in the database, if it has one. See ``receipts``.
        enqueued_at: When a job that is sent from its record was first enqueued.
        task_names: The task names that a duplicate by ``msg_id`` may have. Empty allows any.
    """

    id: str
    task_name: str
    payload: str
    partition_key: str = ""
    weight: int = 1
    priority: int = 0
    delay: float | None = None
    due_at: datetime | None = None
    msg_id: str | None = None
    parent_id: str | None = None
    given_id: bool = False
    delivery_count: int = 0
    receipt: str = ""
    enqueued_at: datetime | None = None
    task_names: tuple[str, ...] = ()


class MatchedId(str):
    """The id of an existing job that a new one repeats."""

    __slots__ = ()


def check_same_job(job: NewJob, partition_key: str, task_name: str, payload: str) -> None:
    """Raise DuplicateJobError if ``job`` differs from the existing job with its id."""
    check_same_call(job, partition_key, task_name, same_arguments(payload, job.payload))


def check_same_call(job: NewJob, partition_key: str, task_name: str, has_arguments: bool) -> None:
    """Like :func:`check_same_job`, given whether the existing job has the same arguments."""
    if not (has_arguments and (partition_key, task_name) == (job.partition_key, job.task_name)):
        raise DuplicateJobError(
            f"The id {job.id!r} already belongs to a different job (task {task_name}, tenant "
            f"{partition_key!r}). Use another id, or omit it."
        )


@dataclass(frozen=True, kw_only=True, slots=True)
class LeasedJob(StepMethods):
    """A job and the right to run it until ``lease_expires_at``.

    ``token`` is unique to this lease and is required to finish or renew it. ``ready_at`` is when
    the job last became ready, or None if that is unknown. Only jobs of Django's Tasks framework
    have ``metadata``. ``options`` has the job's ``expires``, ``context`` and the ``types`` of its
    arguments, if it has any of them.
    """

    id: str
    queue: str
    task_name: str
    args: list[Any]
    kwargs: dict[str, Any]
    partition_key: str
    weight: int
    priority: int
    token: str
    delivery_count: int
    timeouts: int
    enqueued_at: datetime
    lease_expires_at: datetime
    parent_id: str | None = None
    msg_id: str | None = None
    ready_at: datetime | None = None
    metadata: dict[str, Any] | None = None
    earlier_attempts: tuple[Attempt, ...] = ()
    options: dict[str, Any] | None = None

    @property
    def batch_id(self) -> str | None:
        """The id of the batch that this job is a member or the callback of, if any."""
        return self.options.get(BATCH_OPTION) if isinstance(self.options, dict) else None

    @property
    def stopping(self) -> bool:
        """Whether the running job has been asked to stop. If it then returns, it has stopped."""
        listener = LISTENERS.get(self.token)
        return listener is not None and listener.report(self, None)

    def progress(self, done: float, total: float | None = None, text: str = "") -> None:
        """Report how far the running job is. This is cheap, and does nothing outside workers.

        Args:
            done: The amount of work that is done, in any unit.
            total: The whole amount, if it is known.
            text: A description. It is truncated to 200 characters.

        Raises:
            JobStopped: The job has been asked to stop.
            ValidationError: An amount is negative or not a number.
        """
        values, listener = check_progress(done, total, text), LISTENERS.get(self.token)
        if listener is not None and listener.report(self, values):
            raise JobStopped

    def _vtrr_token(self) -> str:
        return self.token

    def decoded(self) -> LeasedJob:
        """Return the job with arguments such as UUIDs as they were passed, instead of as strings.

        Workers do this before they run a job.

        Raises:
            ValidationError: An argument cannot be restored.
        """
        if not isinstance(self.options, dict) or "types" not in self.options:
            return self
        args, kwargs = restore_arguments(self.args, self.kwargs, self.options)
        others = {name: value for name, value in self.options.items() if name != "types"}
        return replace(self, args=args, kwargs=kwargs, options=others or None)


def expiry_time(options: Mapping[str, Any] | None, enqueued_at: datetime) -> datetime | None:
    """Return when a job with these payload options expires, or None if it doesn't."""
    expires = (options or {}).get("expires")
    if isinstance(expires, str):
        return datetime.fromisoformat(expires)
    return None if expires is None else enqueued_at + timedelta(seconds=expires)


CELERY_MESSAGE = "celery"
"""The payload option with a whole Celery message. The job's arguments are only a copy."""

LEASE_TIMEOUT = "vtrr_django.LeaseTimeout"
"""The ``error_class`` recorded for an expired lease."""

UNKNOWN_TASK = "unknown task name"
"""The reason for snoozing a job whose task is not registered. It is part of the HTTP format."""


class OutcomeKind(enum.Enum):
    """The ways in which a worker can end a lease."""

    ACK = "ack"
    FAIL = "fail"
    RETRY = "retry"
    SNOOZE = "snooze"
    RELEASE = "release"


class Cause(enum.Enum):
    """Why a lease ended: an unknown or paused task, a stop, or a unique job that must be merged.

    ``UNKNOWN_TASK`` includes a task that the worker has, but refuses.
    """

    UNKNOWN_TASK = enum.auto()
    PAUSED_TASK = enum.auto()
    UNMERGED_DRAFT = enum.auto()
    STOPPED = enum.auto()


@dataclass(frozen=True, kw_only=True, slots=True)
class Outcome:
    """How a lease ended: the job completed (ACK), failed, or was retried, snoozed or released.

    Attributes:
        delay: For RETRY and SNOOZE, the seconds until the job is due again.
        reason: A readable explanation of the failure or retry.
        error_class: The dotted name of the exception's class, if there was one.
        runtime: The seconds the job ran. If None, the store measures from the start of the lease.
        result: For ACK, the return value to store as JSON text, if any.
        log_attempt: For RETRY and SNOOZE, whether to keep the worker's id and error with the job.
        delivery_count: Replaces the job's count before the outcome is applied. This undoes a
            ``Renewal`` that used the count to record the start of an attempt.
        retried: For ACK, whether a new job retries the task. Statistics then count a retry.
        yielded: For RELEASE, whether the job has run for a while and will resume.
        before_start: For FAIL, whether the task was never called.
        job: The leased job, by which the queue recognizes an outcome that was already saved.
        has_lock: Without ``job``, whether the job has a lock, or None if that is unknown.
    """

    kind: OutcomeKind
    job_id: str
    token: str
    delay: float = 0.0
    reason: str = ""
    error_class: str = ""
    traceback: str = ""
    runtime: float | None = None
    result: str | None = None
    log_attempt: bool = False
    delivery_count: int | None = None
    retried: bool = False
    yielded: bool = False
    before_start: bool = False
    cause: Cause | None = None
    job: LeasedJob | None = field(default=None, compare=False, repr=False)
    has_lock: bool | None = field(default=None, compare=False, repr=False)

    @property
    def is_stop(self) -> bool:
        """Whether the job was stopped. A remote worker's outcome has no ``cause`` to show that."""
        return self.kind is OutcomeKind.FAIL and self.error_class == STOPPED

    @property
    def is_unstarted(self) -> bool:
        """Whether the job never started, so that rates don't count it."""
        if self.kind is OutcomeKind.FAIL:
            return self.before_start
        return self.kind in (OutcomeKind.RELEASE, OutcomeKind.SNOOZE) and self.runtime == 0

    @property
    def returns_token(self) -> bool:
        """Whether to refund the tenant's rate token, because the job yielded or never started."""
        return self.yielded or self.is_unstarted


@dataclass(frozen=True, kw_only=True, slots=True)
class Renewal:
    """A request to extend one lease. ``delivery_count``, if set, replaces the job's retries used.

    ``runtime`` is the seconds run so far. If None, the store measures from the start of the lease.
    ``new_token``, of up to 64 printable ASCII characters, replaces the lease's token. Repeating the
    same renewal after a lost reply succeeds.
    """

    job_id: str
    token: str
    runtime: float | None = None
    delivery_count: int | None = None
    new_token: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class Expiry:
    """A request to reclaim one lease now, because its process died.

    ``reason`` is empty unless the job is known to have killed the process. It and ``traceback`` are
    only stored if the job fails.
    """

    job_id: str
    token: str
    reason: str = ""
    traceback: str = ""


@dataclass(frozen=True, kw_only=True, slots=True)
class Reclaimed:
    """A job whose lease expired. ``dead`` means it reached ``MAX_TIMEOUTS`` and failed.

    ``timeouts`` counts its expired leases, including this one unless the worker was shutting down.
    ``stopped`` means that a dead job had been asked to stop. The queue sets it, not the engine.
    """

    job_id: str
    partition_key: str
    task_name: str
    timeouts: int
    dead: bool
    reason: str = field(default="", compare=False)
    worker_id: str = field(default="", compare=False)
    weight: int | None = field(default=None, compare=False)
    stopped: bool = field(default=False, compare=False)


@dataclass(frozen=True, kw_only=True, slots=True)
class JobInfo:
    """A read-only snapshot of a waiting or running job.

    ``payload`` is the JSON text ``{"args": [...], "kwargs": {...}}``, unless it is corrupt in
    Redis. ``ready_at`` is when the job became ready, or when a scheduled job is due. Timestamps can
    be None for jobs stored by vtrr-queue. The worker and lease times are only set for leased jobs.
    To learn why a job was postponed, call ``Queue.explain()``.
    """

    id: str
    queue: str
    state: State
    task_name: str
    payload: str
    partition_key: str
    weight: int
    priority: int
    delivery_count: int
    timeouts: int
    msg_id: str | None = None
    parent_id: str | None = None
    enqueued_at: datetime | None = None
    ready_at: datetime | None = None
    worker_id: str | None = None
    leased_at: datetime | None = None
    lease_expires_at: datetime | None = None
    postponement: str | None = field(default=None, repr=False, compare=False)

    @property
    def is_set_aside(self) -> bool:
        """Whether the job waits for its task to be resumed. Its ``ready_at`` then means nothing."""
        return self.ready_at is not None and self.ready_at.timestamp() >= SET_ASIDE_SECONDS


@dataclass(frozen=True, kw_only=True, slots=True)
class JobPage:
    """A page of waiting or running jobs. It can be empty even if ``next``, a cursor, is set."""

    jobs: list[JobInfo]
    next: str | None = None


@dataclass(frozen=True, kw_only=True, slots=True)
class PartitionStats:
    """The job counts and effective settings of one tenant. A ``limit`` of None means no limit.

    ``lag`` is how far its ``virtual_time`` is ahead of the queue's, or 0 if it is next.
    ``candidate`` is whether it may run and has a ready job. ``available_at`` is when its ``rate``
    and any throttle allow the next job, which can be in the past. ``rate_limited`` is whether they
    are holding jobs back. ``throttled_until`` is only set during a throttle.
    """

    partition_key: str
    ready: int = 0
    scheduled: int = 0
    leased: int = 0
    share: float = 1.0
    limit: int | None = None
    paused: bool = False
    oldest_ready_at: datetime | None = None
    virtual_time: float = 0.0
    lag: float = 0.0
    candidate: bool = False
    rate: str | None = None
    available_at: datetime | None = None
    rate_limited: bool = False
    throttled_until: datetime | None = None

    @property
    def is_throttled(self) -> bool:
        return self.throttled_until is not None

    @property
    def may_run(self) -> bool:
        """Whether the tenant is not paused, rate limited or at its concurrency limit."""
        return tenant_may_run(self.paused, self.rate_limited, self.limit, self.leased)


def tenant_may_run(paused: object, rate_limited: object, limit: int | None, leased: int) -> bool:
    """Return whether a tenant is not paused, rate limited or at its concurrency ``limit``."""
    return not (paused or rate_limited) and (limit is None or leased < limit)


@dataclass(frozen=True, kw_only=True, slots=True)
class Due:
    """Why a queue's jobs are waiting. ``overdue`` means that a scheduled job is already due.

    ``held`` means that jobs are ready, but all their tenants are paused, at their limit or rate
    limited. ``rate_limited`` adds that a tenant's rate or throttle holds some of them.
    """

    held: bool = False
    overdue: bool = False
    rate_limited: bool = False


@dataclass(frozen=True, kw_only=True, slots=True)
class OrphanedJobs:
    """Counts the unfinished jobs of a queue that is not configured to use their store.

    ``place`` describes the store without its address, which may contain a password.
    """

    queue: str
    place: str
    ready: int = 0
    scheduled: int = 0
    leased: int = 0


@dataclass(frozen=True, kw_only=True, slots=True)
class QueueStats:
    """The job counts of one queue. ``Queue.stats()`` converts them to the documented dict.

    ``outbox`` counts ended jobs that Redis has not moved to the history yet, and ``outbox_since``
    is when the oldest ended. Other stores have None. ``available_at`` is when the queue's rate and
    throttle allow the next job, and ``rate_limited`` is whether they are holding jobs back.
    ``is_recovering`` means that the throttle is the roll call after a loss, which nobody can end.
    """

    paused: bool = False
    ready: int = 0
    scheduled: int = 0
    leased: int = 0
    failed: int = 0
    completed: int = 0
    partitions_waiting: int = 0
    oldest_ready_at: datetime | None = None
    now: datetime | None = None
    recent_failures: list[dict[str, Any]] = field(default_factory=list)
    recent_runs: list[dict[str, Any]] = field(default_factory=list)
    outbox: int | None = None
    outbox_since: datetime | None = None
    available_at: datetime | None = None
    rate_limited: bool = False
    throttled_until: datetime | None = None
    is_recovering: bool = False
    task_pauses: TaskPauses = field(default=NO_PAUSES, repr=False)

    @property
    def is_throttled(self) -> bool:
        """Whether there is a throttle that resuming would end."""
        return self.throttled_until is not None and not self.is_recovering

    @property
    def outbox_seconds(self) -> float:
        if self.outbox_since is None or self.now is None:
            return 0.0
        return max(0.0, (self.now - self.outbox_since).total_seconds())

    @property
    def oldest_wait_seconds(self) -> float:
        if self.oldest_ready_at is None or self.now is None:
            return 0.0
        return max(0.0, (self.now - self.oldest_ready_at).total_seconds())
