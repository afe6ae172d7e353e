"""The counters that a process keeps between saves, and their limits."""

from __future__ import annotations

import time
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, field, replace
from itertools import chain
from typing import Final, NamedTuple

from vtrr_django.domain.values import MAX_TASK_NAME_LENGTH
from vtrr_django.queues.stats.histogram import Histogram

OTHER_TENANTS: Final = "\x1f"
"""The key that combines all tenants beyond ``MAX_PARTITIONS``. It is not a valid tenant key."""

MAX_PARTITIONS: Final = 1000
"""The number of tenants tracked separately, per process and per sample."""

OTHER_TASKS: Final = "\x1f"
"""The name that combines unknown tasks and those beyond ``MAX_TASKS``."""

MAX_TASKS: Final = 200
"""The number of tasks tracked separately, per process and per queue."""

MAX_WORKERS: Final = 500

MAX_MESSAGE_RETRIES: Final = 10_000
"""The limit for retries that wait in Celery's broker. Unrecorded ones look like running jobs."""

MAX_BURST: Final = 1000
"""The number of attempts that a process can save at once, after a time with few failures."""

PER_SAVE: Final = 50
"""The number in each save while failures continue. More would soon displace all older rows."""


class RetriedAttempt(NamedTuple):
    """A failed attempt that will be retried. ``at`` is monotonic time. Unknown values are ""."""

    job_id: str
    at: float
    worker_id: str
    error_class: str
    reason: str
    partition_key: str


@dataclass(slots=True)
class AttemptBuffer:
    """Holds up to ``limit`` attempts. Beyond that, the tenant with the most loses its oldest."""

    limit: int = field(default=MAX_BURST, compare=False)
    _by_tenant: dict[str, deque[RetriedAttempt]] = field(default_factory=dict)
    _count: int = 0

    def __iter__(self) -> Iterator[RetriedAttempt]:
        return chain.from_iterable(self._by_tenant.values())

    def append(self, attempt: RetriedAttempt) -> None:
        self._by_tenant.setdefault(attempt.partition_key, deque()).append(attempt)
        if self._count < self.limit:
            self._count += 1
            return
        longest = max(self._by_tenant.values(), key=len)
        dropped = longest.popleft()
        if not longest:
            del self._by_tenant[dropped.partition_key]

    def extend(self, attempts: Iterable[RetriedAttempt]) -> None:
        for attempt in attempts:
            self.append(attempt)

    def successor(self) -> AttemptBuffer:
        """Return the buffer for the next save, which also gets the room that this one has left."""
        return AttemptBuffer(min(MAX_BURST, self.limit - self._count + PER_SAVE))


@dataclass(slots=True)
class TenantCounts:
    """One tenant's activity."""

    leases: int = 0
    completed: int = 0
    failed: int = 0
    retried: int = 0
    worker_seconds: float = 0.0
    waits: Histogram = field(default_factory=Histogram)

    def merge(self, other: TenantCounts) -> None:
        self.leases += other.leases
        self.completed += other.completed
        self.failed += other.failed
        self.retried += other.retried
        self.worker_seconds += other.worker_seconds
        self.waits.merge(other.waits)


@dataclass(slots=True)
class TaskCounts:
    """The outcomes and run times of one task's attempts."""

    completed: int = 0
    failed: int = 0
    retried: int = 0
    runs: Histogram = field(default_factory=Histogram)

    @property
    def attempts(self) -> int:
        return self.completed + self.failed + self.retried

    def merge(self, other: TaskCounts) -> None:
        self.completed += other.completed
        self.failed += other.failed
        self.retried += other.retried
        self.runs.merge(other.runs)


COUNTERS: Final = (
    *("leases", "completed", "failed", "retried", "snoozed", "released", "reclaimed", "refused"),
)
"""Fields of :class:`Counts`, and columns of ``QueueTotals``."""


@dataclass(slots=True)
class Counts:
    """A queue's activity since the last save.

    ``workers`` counts leases by worker id. ``reclaim_ran`` and ``unknown_task`` record whether
    reclaim ran and whether a worker leased a job of an unregistered task. ``since`` is the
    monotonic time at which counting began.
    """

    leases: int = 0
    completed: int = 0
    failed: int = 0
    retried: int = 0
    snoozed: int = 0
    released: int = 0
    reclaimed: int = 0
    refused: int = 0
    waits: Histogram = field(default_factory=Histogram)
    runs: Histogram = field(default_factory=Histogram)
    tenants: dict[str, TenantCounts] = field(default_factory=dict)
    tasks: dict[str, TaskCounts] = field(default_factory=dict)
    workers: dict[str, int] = field(default_factory=dict)
    attempts: AttemptBuffer = field(default_factory=AttemptBuffer)
    message_retries: deque[RetriedAttempt] = field(
        default_factory=lambda: deque(maxlen=MAX_MESSAGE_RETRIES)
    )
    reclaim_ran: bool = False
    unknown_task: bool = False
    since: float = field(default_factory=time.monotonic, compare=False)

    @property
    def is_idle(self) -> bool:
        """Whether no job changed state."""
        return not (self.tenants or any(getattr(self, name) for name in COUNTERS))

    def tenant(self, partition_key: str) -> TenantCounts:
        """Return a tenant's counters, creating them if necessary."""
        found = self.tenants.get(partition_key)
        if found is None:
            if len(self.tenants) >= MAX_PARTITIONS:
                partition_key = OTHER_TENANTS
            found = self.tenants.setdefault(partition_key, TenantCounts())
        return found

    def task(self, name: str | None) -> TaskCounts:
        """Return a task's counters, creating them if necessary."""
        name = name or OTHER_TASKS
        if name not in self.tasks:
            # A corrupt job in Redis can have any name, which the database would never accept.
            is_valid = len(name) <= MAX_TASK_NAME_LENGTH and name.isprintable()
            if not is_valid or len(self.tasks) >= MAX_TASKS:
                name = OTHER_TASKS
            self.tasks.setdefault(name, TaskCounts())
        return self.tasks[name]

    def add_leases(self, worker_id: str, leases: int) -> None:
        if worker_id in self.workers or len(self.workers) < MAX_WORKERS:
            self.workers[worker_id] = self.workers.get(worker_id, 0) + leases

    def sum_tenants(self) -> None:
        """Sum the tenants' leases and waits, which is cheaper than counting each job twice."""
        self.leases, self.waits = 0, Histogram()
        for tenant in self.tenants.values():
            self.leases += tenant.leases
            self.waits.merge(tenant.waits)

    def without(self, is_erased: Callable[[str], bool]) -> Counts:
        """Return a copy that has nothing about some tenants, apart from the queue's totals."""
        attempts = AttemptBuffer()
        attempts.extend(one for one in self.attempts if not is_erased(one.partition_key))
        return replace(
            self,
            tenants={key: one for key, one in self.tenants.items() if not is_erased(key)},
            attempts=attempts,
            message_retries=deque(
                one for one in self.message_retries if not is_erased(one.partition_key)
            ),
        )

    def merge(self, other: Counts) -> None:
        for name in COUNTERS:
            setattr(self, name, getattr(self, name) + getattr(other, name))
        self.waits.merge(other.waits)
        self.runs.merge(other.runs)
        for key, tenant in other.tenants.items():
            self.tenant(key).merge(tenant)
        for name, task in other.tasks.items():
            self.task(name).merge(task)
        for worker_id, leases in other.workers.items():
            self.add_leases(worker_id, leases)
        self.attempts.extend(other.attempts)
        self.message_retries.extend(other.message_retries)
        self.reclaim_ran = self.reclaim_ran or other.reclaim_ran
        self.unknown_task = self.unknown_task or other.unknown_task
