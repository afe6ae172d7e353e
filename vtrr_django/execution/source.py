"""The interface through which a worker uses a local or remote queue."""

from __future__ import annotations

import math
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import datetime
from typing import Any, Protocol, TypeVar

from vtrr_django.domain.context.propagation import Propagator
from vtrr_django.domain.job import LeasedJob, Outcome, Renewal
from vtrr_django.domain.job.locks import lock_of
from vtrr_django.domain.job.progress import Report
from vtrr_django.domain.leasing.listener import Listener
from vtrr_django.domain.leasing.outage_grace import Contact
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.execution.context import Runnable
from vtrr_django.execution.database_wait import DatabaseWait
from vtrr_django.execution.logs import label, logger
from vtrr_django.steps.saving import StepStore

T = TypeVar("T")


class Scheduler(Protocol):
    """Enqueues the jobs of a queue's schedules when they are due."""

    @property
    def schedules(self) -> Mapping[str, object]: ...

    @property
    def is_busy(self) -> bool: ...

    def tick(self) -> float: ...

    def close(self, timeout: float) -> None: ...


class Maintained(Protocol):
    """The methods of ``Queue`` that maintenance calls."""

    @property
    def scheduler(self) -> Scheduler: ...

    def reclaim(self) -> int: ...

    def reclaim_and_dispatch(self) -> int: ...

    def archive(self) -> object: ...

    def finish_batches(self, *, changed_only: bool = ..., seconds: float = ...) -> int: ...

    def measure(self, worker_id: str = ..., *, beat: bool = ...) -> object: ...

    def prune(self) -> object: ...


class QueueGroup(Protocol):
    """Polls and maintains some queues of one store, in a few queries for all of them."""

    def idle(self) -> set[str]:
        """Return the names of the queues that have nothing to lease or to reclaim."""

    def maintain(self, step: str) -> set[str]:
        """Do what can be done of a maintenance step. Return the queues that need no more."""


class JobSource(ABC):
    """A worker's interface to a queue. The defaults suit a remote queue, which a server maintains.

    The methods are called from several threads. The worker treats any exception as an outage, and
    repeats the call later. ``maintained`` is the queue to maintain, or None if this process has no
    direct access to it. ``contact`` tracks when this process last reached its store.
    """

    name: str
    maintained: Maintained | None = None
    contact: Contact | None = None

    @property
    def source(self) -> JobSource:
        """This object. Queues have a ``source`` too, so a worker can be given either."""
        return self

    @property
    @abstractmethod
    def config(self) -> QueueConfig:
        """The queue's settings."""

    @property
    def propagators(self) -> Sequence[Propagator]:
        """The ``CONTEXT`` propagators that restore a job's context."""
        return ()

    @property
    def runnables(self) -> Mapping[str, Any]:
        """The registered tasks and handlers, by name."""
        return {}

    @property
    def has_tasks(self) -> bool:
        """Whether this process may have a task for the queue's jobs."""
        return True

    def find_tasks(self) -> bool:
        """Like ``has_tasks``, but also check the queue's ready jobs."""
        return self.has_tasks

    @property
    def database_wait(self) -> DatabaseWait | None:
        """What workers wait for during a database outage, unless leasing needs it anyway."""
        return None

    @abstractmethod
    def exchange(self, request: LeaseRequest) -> LeaseReply:
        """Save outcomes and lease more jobs."""

    @abstractmethod
    def renew_many(self, renewals: Sequence[Renewal]) -> list[bool]:
        """Renew leases, and return for each whether it was still held."""

    @abstractmethod
    def mark_stopping(self, leases: Mapping[str, str], stopping: bool = True) -> None:
        """Record whether a worker is stopping on its ``leases``, which map tokens to job ids."""

    @abstractmethod
    def resolve_job(self, job: LeasedJob) -> Runnable | None:
        """Return the job's task or handler, or None if it is unknown."""

    def other_queue_with(self, task_name: str) -> str | None:
        """Return the name of a queue that has a task which this one lacks, if there is one."""
        return None

    @abstractmethod
    def save_progress(self, reports: Sequence[Report]) -> None:
        """Save the progress of jobs whose leases are still held."""

    @abstractmethod
    def stop_requests(self, jobs: Sequence[LeasedJob]) -> Mapping[str, datetime]:
        """Map ids to ``enqueued_at`` for the jobs that should stop. Other jobs may be included."""

    def answer_forced_stop(self, job_id: str, *, accepted: bool, worker_id: str = "") -> bool:
        """Record whether a worker can end a job. Return False if no forced stop was requested."""
        return False

    def with_grace(self, operation: Callable[[float], T]) -> T:
        """Call ``operation``, which reclaims leases. After an outage, first extend the leases.

        It gets the ``time.monotonic()`` after which it must stop, as another outage may have begun.
        """
        contact = self.contact
        return operation(math.inf) if contact is None else contact.call(self.config, operation)

    def reclaim_before(self, deadline: float, *, dispatch: bool = False) -> int:
        """Reclaim expired leases and return their number. ``dispatch`` sends Celery triggers.

        ``deadline`` is the ``time.monotonic()`` after which a local queue reclaims no more.
        """
        if (queue := self.maintained) is None:
            return 0
        return queue.reclaim_and_dispatch() if dispatch else queue.reclaim()

    def send_unsent(self, seconds: float) -> tuple[int, float]:
        """Send unsent jobs for about this long. Return their number, and how soon to continue."""
        return 0, math.inf

    def release_unreceived(self, prefix: str) -> None:  # noqa: B027 - it is optional
        """Release the leases with this token prefix, whose reply never reached the worker."""

    def step_store(self) -> StepStore | None:
        """Return where resumable jobs save their steps, or None if they cannot."""
        return None

    def report_slots(self, worker_id: str, slots: int) -> None:  # noqa: B027 - it is optional
        """Record how many jobs a worker can run at once, for ``RESERVE``."""

    def open_listener(self, sources: Sequence[Any]) -> Listener | None:
        """Return a listener for new jobs in ``sources``, which share this store, or else None."""
        return None

    def group(self, trackers: Sequence[Any]) -> QueueGroup | None:
        """Return a group of these trackers' queues, which share this store, if it can have one."""
        return None

    def claim_step(self, step: str, interval: float) -> bool:
        """Return False if another process has run this maintenance step within its interval."""
        return True

    def is_paused(self, job: LeasedJob) -> bool:
        """Return whether a job's task was paused when this process last read the store."""
        return False

    def may_be_paused(self, job: LeasedJob) -> bool:
        """Return whether a leased job needs :meth:`set_aside` before it starts. This is free."""
        return False

    def set_aside(self, jobs: Sequence[LeasedJob]) -> Mapping[str, Outcome]:
        """Return outcomes for the leased jobs whose tasks are paused, by lease token."""
        return {}

    def maintain_pauses(self, seconds: float) -> tuple[int, bool]:
        """Continue pausing and resuming tasks. Return the jobs restored, and if more are left."""
        return 0, False

    def start_unique(self, job: LeasedJob) -> LeasedJob | Outcome:
        """Return a unique job if it may start now, or else the outcome that postpones it."""
        return job

    def start(self, job: LeasedJob, *, task_has_lock: bool) -> LeasedJob | Outcome:
        """Like :meth:`start_unique`, but the job also needs its lock, or else that of its task."""
        if task_has_lock and lock_of(job.options) is None:
            logger.warning(
                "Job %s runs without its task's lock, which neither its producer nor the server "
                'knew. Enqueue it through the task, or send "lock" with the job.',
                label(job),
                extra={"queue": self.name, "job_id": job.id},
            )
        return self.start_unique(job)

    def repair_locks(self) -> int:
        """Pass on the locks that a crash has left behind. Return how many jobs became ready."""
        return 0

    def record_inventory(self) -> None:  # noqa: B027 - it is optional
        """Save what the store holds, so that it can be reported if the queue moves."""

    def call_in_scope(
        self, lease: Any, call: Callable[[], Outcome | None], *, atomic: bool
    ) -> Outcome | None:
        """Run a job with ``call()``, inside ``TENANT_SCOPE`` and, if ``atomic``, a transaction."""
        return call()

    def job_started(self, job: LeasedJob, worker_id: str) -> None:  # noqa: B027 - it is optional
        """Send the ``job_started`` signal."""

    def members_ended(self, batch_ids: Iterable[str]) -> None:  # noqa: B027 - it is optional
        """Note that members of these batches have ended, so that maintenance checks them."""
