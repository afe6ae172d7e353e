"""Doubles for the worker's tests: a queue in memory, tasks, and waiting with a deadline."""

from __future__ import annotations

import itertools
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC, datetime
from types import SimpleNamespace
from typing import Any, NamedTuple

from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django.domain.job import LeasedJob, Outcome, OutcomeKind, Renewal
from vtrr_django.domain.leasing.request import LeaseReply, LeaseRequest
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.execution.source import JobSource
from vtrr_django.tasks.options import TaskOptions
from vtrr_django.worker import TaskContext, Worker, WorkerSummary


def wait_until(condition: Callable[[], object], what: str = "") -> None:
    until(condition, what or str(condition))


# The worker's constants and clocks that no setting controls.
INTERNALS = {
    "abort_seconds": "worker.shutdown.ABORT_SECONDS",
    "first_reclaim_seconds": "worker.supervisor.FIRST_RECLAIM_SECONDS",
    "join_seconds": "worker.supervisor.JOIN_SECONDS",
    "progress_interval": "worker.supervisor.PROGRESS_INTERVAL",
    "shutdown_pause": "worker.shutdown.FIRST_PAUSE",
    "problem_pause": "execution.leases.PROBLEM_PAUSE",
    "limit_clock": "execution.time_limits.time",
    "first_pause": "execution.logs.FIRST_PAUSE",
    "longest_pause": "execution.logs.LONGEST_PAUSE",
    "poll_clock": "worker.fetcher.time",
    "prefetch_seconds": "worker.executor.PREFETCH_SECONDS",
    "batch_clock": "worker.executor.time",
    "archive_interval": "execution.maintenance.ARCHIVE_INTERVAL",
    "first_measure": "execution.maintenance.FIRST_MEASURE",
    "measure_interval": "execution.maintenance.MEASURE_INTERVAL",
    "first_prune": "execution.maintenance.FIRST_PRUNE",
    "prune_interval": "execution.maintenance.PRUNE_INTERVAL",
}


def tune(monkeypatch: Any, **values: Any) -> None:
    for name, value in values.items():
        monkeypatch.setattr(f"vtrr_django.{INTERNALS[name]}", value)


def logged(caplog: Any, level: str, **extra: str) -> list[logging.LogRecord]:
    """Return the worker's log records that have this level and these ``extra`` values."""
    wanted = {"name": "vtrr_django.worker", "levelname": level, **extra}
    return [record for record in caplog.records if wanted.items() <= vars(record).items()]


class BlockedJob:
    """A job that blocks until the test sets ``go``. A soft time limit can't interrupt it."""

    def __init__(self) -> None:
        self.began = threading.Event()
        self.go = threading.Event()

    def __call__(self, context: TaskContext) -> None:
        self.began.set()
        self.go.wait(10 * WAIT_TIMEOUT)  # Longer than any test waits.


class Call(NamedTuple):
    """One call of ``exchange()``."""

    outcomes: tuple[Outcome, ...]
    n: int
    found: int
    thread: str

    @property
    def kinds(self) -> list[OutcomeKind]:
        return [outcome.kind for outcome in self.outcomes]


class FakeTask:
    has_lock = has_own_limits = False
    options = TaskOptions()

    def __init__(
        self,
        function: Callable[..., object],
        name: str = "task",
        *,
        time_limit: float | None = None,
        soft_time_limit: float | None = None,
        max_retries: int | None = 3,
        retry_delay: Callable[[BaseException, LeasedJob], float | None] | float | None = None,
    ) -> None:
        self.function = function
        self.name = name
        self.time_limit = time_limit
        self.soft_time_limit = soft_time_limit
        self.max_retries = max_retries
        self.default_retry_delay = 180.0
        self._retry_delay = retry_delay

    def run(self, context: TaskContext, job: LeasedJob) -> object:
        return self.function(context, *job.args, **job.kwargs)

    def started(self, lease, context):
        pass

    def ended(self, lease, outcome):
        pass

    def retry_delay(self, exc: BaseException, job: LeasedJob) -> float | None:
        return self._retry_delay(exc, job) if callable(self._retry_delay) else self._retry_delay


class MemorySource(JobSource):
    """A first-in first-out queue in memory.

    ``down`` is raised by every verb while it is set; an outcome of a job in ``poison``
    cannot be stored. Jobs put back with a delay stay in ``put_back``.
    """

    _numbers = itertools.count(1)
    config = None
    scheduler = SimpleNamespace(schedules={})

    def __init__(self, name: str = "memory", **config: Any) -> None:
        self.name, self.maintained = name, self
        self.config = QueueConfig(**config)
        self.tasks: dict[str, FakeTask] = {}
        self.ready: deque[LeasedJob] = deque()
        self.places: dict[str, int] = {}
        self.leased: dict[str, LeasedJob] = {}
        self.put_back: list[Outcome] = []
        self.outcomes: list[Outcome] = []
        self.refused: list[Outcome] = []
        self.calls: list[Call] = []
        self.renewals: list[Renewal] = []
        self.started: list[str] = []
        self.reclaims = self.archives = self.prunes = 0
        self.measures: list[str] = []
        self.down: BaseException | None = None
        self.failed_calls = 0
        self.renewals_down: BaseException | None = None
        self.poison: set[str] = set()
        self._lock = threading.RLock()

    # -- for tests -----------------------------------------------------------------

    def task(self, function: Callable[..., object], **options: Any) -> FakeTask:
        task = FakeTask(function, **options)
        self.tasks[task.name] = task
        return task

    def put(self, *args: Any, task: str = "task", **fields: Any) -> str:
        number = next(self._numbers)
        values: dict[str, Any] = {
            "id": f"job-{number}",
            "queue": self.name,
            "task_name": task,
            "args": list(args),
            "kwargs": {},
            "partition_key": "tenant",
            "weight": 1,
            "priority": 0,
            "token": f"token-{number}",
            "delivery_count": 0,
            "timeouts": 0,
            "enqueued_at": datetime.now(UTC),
            "lease_expires_at": datetime.now(UTC),
        }
        job = LeasedJob(**(values | fields))
        with self._lock:
            self.places[job.id] = number
            self.ready.append(job)
        return job.id

    def put_many(self, count: int, **fields: Any) -> None:
        for _ in range(count):
            self.put(**fields)

    def steal(self, job_id: str) -> None:
        """Take a lease away, as a reclaim by somebody else does."""
        with self._lock:
            self.leased = {t: job for t, job in self.leased.items() if job.id != job_id}

    @property
    def completed(self) -> int:
        return sum(outcome.kind is OutcomeKind.ACK for outcome in self.outcomes)

    def kinds_of(self, job_id: str) -> list[OutcomeKind]:
        return [outcome.kind for outcome in self.outcomes if outcome.job_id == job_id]

    # -- JobSource -----------------------------------------------------------------

    def exchange(self, request: LeaseRequest) -> LeaseReply:
        outcomes, n = request.outcomes, request.count
        with self._lock:
            if self.down is not None or any(o.job_id in self.poison for o in outcomes):
                self.failed_calls += 1
                raise self.down or ValueError("this outcome cannot be stored")
            done = [self._finish(outcome) for outcome in outcomes]
            jobs = [self.ready.popleft() for _ in range(min(n, len(self.ready)))]
            self.leased.update({job.token: job for job in jobs})
            self.calls.append(Call(tuple(outcomes), n, len(jobs), threading.current_thread().name))
            return LeaseReply(done, jobs)

    def _finish(self, outcome: Outcome) -> bool:
        job = self.leased.pop(outcome.token, None)
        if job is None:
            self.refused.append(outcome)
            return False
        self.outcomes.append(outcome)
        if outcome.kind is OutcomeKind.RELEASE:
            self.ready = deque(sorted([*self.ready, job], key=lambda job: self.places[job.id]))
        elif outcome.kind in {OutcomeKind.RETRY, OutcomeKind.SNOOZE}:
            if outcome.delay == 0:
                self.ready.append(job)
            else:
                self.put_back.append(outcome)
        return True

    def renew_many(self, renewals: Sequence[Renewal]) -> list[bool]:
        with self._lock:
            down = self.down or self.renewals_down
            if down is not None:
                self.failed_calls += 1
                raise down
            self.renewals.extend(renewals)
            return [renewal.token in self.leased for renewal in renewals]

    def reclaim(self) -> int:
        self.reclaims += 1
        if self.down is not None:
            raise self.down
        return 0

    def archive(self) -> object:
        self.archives += 1
        return 0

    def prune(self) -> object:
        self.prunes += 1
        return {}

    def measure(self, worker_id: str, beat=False) -> object:
        self.measures.append(worker_id)
        return None

    def resolve_job(self, job):
        return self.tasks.get(job.task_name)

    def _ignore(self, *args, **options):
        return {}

    finish_batches = mark_stopping = save_progress = stop_requests = _ignore

    def job_started(self, job: LeasedJob, worker_id: str) -> None:
        self.started.append(job.id)


class Hanging(MemorySource):
    """Some of its verbs do not return from ``hang.set()`` until ``go.set()``."""

    def __init__(self, *verbs: str, name: str = "memory", **config: Any) -> None:
        super().__init__(name, **config)
        self.hang, self.hung, self.go = threading.Event(), threading.Event(), threading.Event()
        for verb in verbs:
            setattr(self, verb, self._hanging(getattr(self, verb)))

    def _hanging(self, do: Callable[..., Any]) -> Callable[..., Any]:
        def verb(*args: Any, **options: Any) -> Any:
            if self.hang.is_set() and not self.go.is_set():
                self.hung.set()
                self.go.wait(60)
            return do(*args, **options)

        return verb


class Running:
    """A worker in a thread of its own."""

    def __init__(self, worker: Worker) -> None:
        self.worker = worker
        self.summary: WorkerSummary | None = None
        self.error: BaseException | None = None
        self._thread = threading.Thread(target=self._run, name="test-worker", daemon=True)
        self._thread.start()

    def _run(self) -> None:
        try:
            self.summary = self.worker.run()
        except BaseException as exc:  # noqa: BLE001 - for the test to look at
            self.error = exc

    @property
    def ended(self) -> bool:
        return not self._thread.is_alive()

    @property
    def internals(self) -> Any:
        """The private state of the run, for conditions that can't be observed from outside."""
        wait_until(lambda: self.worker._supervisor)
        return self.worker._supervisor

    def end(self) -> WorkerSummary:
        self._thread.join(WAIT_TIMEOUT)
        assert self.ended, "the worker does not end"
        if self.error is not None:
            raise self.error
        assert self.summary is not None
        return self.summary


@contextmanager
def running(sources: Sequence[MemorySource], **options: Any) -> Iterator[Running]:
    """Run a worker that polls often; stop it at the end, whatever the test did."""
    options = {"poll_interval": 0.005, "backoff_interval": 0.01} | options
    run = Running(Worker(sources, **options))
    try:
        yield run
    finally:
        run.worker.stop()
        run._thread.join(WAIT_TIMEOUT)
        assert run.ended


def burst(*sources: MemorySource, **options: Any) -> WorkerSummary:
    return Worker(sources, **({"poll_interval": 0.005} | options)).run_burst()
