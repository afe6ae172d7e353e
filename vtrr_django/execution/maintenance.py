"""The periodic maintenance of a queue: its steps, their order and their intervals.

``vtrr_worker``, Celery workers, the HTTP server, Celery beat and ``vtrr_reclaim`` all use this
module. It is safe for several of them to maintain the same queue at once.
"""

from __future__ import annotations

import logging
import operator
import threading
import time
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Final, Protocol

from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.leasing.contact import with_grace
from vtrr_django.domain.values import pluralize
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.logs import Outage
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread

STEPS: Final = {
    "reclaim": "reclaiming leases",
    "fire": "firing schedules",
    "archive": "saving history",
    "stop": "reading stop requests",
    "finish": "finishing batches",
    "measure": "saving statistics",
    "prune": "pruning history",
}
"""The steps in order. Only a queue with schedules has "fire", and only a worker has "stop"."""

OPTIONAL_STEPS: Final = {"fire", "finish", "measure"}
"""Jobs run without these, so beat only logs their errors and ``vtrr_reclaim`` runs them last."""

# Seconds. The RECLAIM_INTERVAL setting controls reclaiming.
ARCHIVE_INTERVAL = 1.0
MEASURE_INTERVAL = 10.0
PRUNE_INTERVAL = 60.0
FIRST_MEASURE = 1.0
FIRST_PRUNE = 5.0

BATCH_SECONDS: Final = 0.5
"""How long one step works on batches, so that it doesn't delay the others."""

STOP_SECONDS: Final = 3.0
"""How long a process that is stopping waits for a schedule to enqueue its jobs."""

MAX_FIRING_SECONDS: Final = 600.0
"""How long a burst or ``vtrr_reclaim`` waits for that."""

BEAT_INTERVAL: Final = 60.0
"""How often Celery beat maintains the queues that ``vtrr_worker`` runs."""


class Scheduler(Protocol):
    """What fires a queue's schedules. See ``queues.schedules.scheduler``."""

    @property
    def is_busy(self) -> bool: ...
    def tick(self) -> float: ...
    def close(self, timeout: float) -> None: ...


def scheduler_of(queue: object) -> Scheduler | None:
    """Return a queue's scheduler, if it has schedules. Remote queues have none."""
    return getattr(queue, "scheduler", None)


@dataclass
class Step:
    """One step for one queue. ``due`` is a ``time.monotonic()`` timestamp."""

    action: Callable[[], object]
    interval: float
    due: float
    outage: Outage
    hooks: WorkerHooks | None

    @property
    def is_due(self) -> bool:
        return self.due <= time.monotonic()

    def run(self) -> object:
        """Run the step now and schedule the next run."""
        self.due = time.monotonic() + self.interval
        with untraced():
            if self.hooks is not None:
                self.hooks.before_store()
            return self.action()

    def try_run(self) -> float:
        """Run the step and log any error. Return the seconds to back off, or 0 on success."""
        try:
            self.run()
        except Exception as error:  # noqa: BLE001 - the next run tries again
            return self.outage.failed(error)
        self.outage.recovered()
        return 0.0


RunFinish = Callable[[Callable[[], int]], object]


def create_steps(
    queue: JobSource,
    *,
    reclaim: Callable[[], object],
    measure: Callable[[], object],
    stop: Callable[[], object] | None = None,
    run_finish: RunFinish = operator.call,
    hooks: WorkerHooks | None = None,
    log_extra: dict[str, str] | None = None,
) -> dict[str, Step]:
    """Return a queue's steps by name, in order.

    The caller provides ``reclaim`` and ``measure``, because each kind of process has its own way
    to start reclaimed jobs and to identify itself in the statistics. ``stop`` reads stop requests,
    and ``run_finish`` calls the function that enqueues callbacks and returns their number.
    """
    now = time.monotonic()
    extra = log_extra or {"queue": queue.name}
    schedule: dict[str, tuple[Callable[[], object], float, float]] = {
        "reclaim": (partial(with_grace, queue, reclaim), 0.0, queue.config.reclaim_interval),
        "archive": (queue.archive, 0.0, ARCHIVE_INTERVAL),
        "measure": (measure, FIRST_MEASURE, MEASURE_INTERVAL),
        "prune": (queue.prune, FIRST_PRUNE, PRUNE_INTERVAL),
    }
    steps: dict[str, Step] = {}
    if (finish_batches := getattr(queue, "finish_batches", None)) is not None:  # It is not remote.

        def finish(changed_only: bool = False) -> None:
            run_finish(partial(finish_batches, changed_only=changed_only, seconds=BATCH_SECONDS))

        def archive() -> None:
            queue.archive()
            finish(changed_only=True)  # This makes no query unless members have ended.

        schedule["archive"] = (archive, 0.0, ARCHIVE_INTERVAL)
        schedule["finish"] = (finish, 0.0, queue.config.reclaim_interval)
        if stop is not None:
            schedule["stop"] = (stop, 0.0, queue.config.reclaim_interval)
    if (scheduler := scheduler_of(queue)) is not None:

        def fire() -> None:
            steps["fire"].due = scheduler.tick() + time.monotonic()

        schedule["fire"] = (fire, 0.0, RETRY_SECONDS)
    for name in filter(schedule.__contains__, STEPS):
        action, first_delay, interval = schedule[name]
        outage = Outage(f"{STEPS[name]} for queue {queue.name}", extra, logging.WARNING)
        steps[name] = Step(action, interval, now + first_delay, outage, hooks)
    return steps


def log_reclaimed(logger: logging.Logger, count: int, extra: dict[str, str]) -> None:
    """Log the number of reclaimed leases, if there were any."""
    if count:
        leases = pluralize(count, "expired lease")
        logger.info("Reclaimed %s on queue %s.", leases, extra["queue"], extra=extra)


class MaintenanceThread(BackgroundThread):
    """Runs steps when they are due, and runs ``final_steps`` once more when it stops.

    Attributes:
        ready: Set after the step ``ready_after`` has first run for every queue.
    """

    def __init__(
        self, tracker: LeaseTracker, final_steps: Sequence[str] = (), ready_after: str = "fire"
    ) -> None:
        super().__init__(f"vtrr-maintenance-{tracker.name}", tracker.hooks, tracker.worker_id)
        self._queues: list[dict[str, Step]] = []
        self._schedulers: list[tuple[Scheduler, Outage]] = []
        self._final_steps, self._ready_after = final_steps, ready_after
        self.ready = threading.Event()

    def add_queue(
        self,
        tracker: LeaseTracker,
        reclaim: Callable[[], object],
        run_finish: RunFinish = operator.call,
    ) -> dict[str, Step]:
        """Maintain a worker's queue, and return its steps."""
        steps = create_steps(
            tracker.source,
            reclaim=reclaim,
            measure=partial(tracker.source.measure, self.worker_id),
            stop=tracker.monitor.poll,
            run_finish=run_finish,
            hooks=self.hooks,
            log_extra=tracker.log_extra,
        )
        self._queues.append(steps)
        if (scheduler := scheduler_of(tracker.source)) is not None:
            self._schedulers.append((scheduler, steps["fire"].outage))
        return steps

    @property
    def is_firing(self) -> bool:
        """Whether a schedule is enqueuing jobs in this process."""
        return any(scheduler.is_busy for scheduler, _ in self._schedulers)

    def stop_firing(self, timeout: float = STOP_SECONDS) -> None:
        """Wait briefly for those schedules, and then leave them to other workers."""
        deadline = time.monotonic() + timeout
        for scheduler, outage in self._schedulers:
            try:
                scheduler.close(deadline - time.monotonic())
            except Exception as error:  # noqa: BLE001 - the claim expires instead
                outage.failed(error)

    def _steps(self, names: Iterable[str] = STEPS) -> list[Step]:
        """Order by step, then by queue, so that slow history writes delay no queue's reclaim."""
        return [steps[name] for name in names for steps in self._queues if name in steps]

    def tick(self) -> float:
        for name in STEPS:
            for step in self._steps([name]):
                if step.is_due and not self.stopping:
                    self.busy_since = time.monotonic()
                    step.try_run()
            if name == self._ready_after:
                self.ready.set()
        return min(step.due for step in self._steps())

    def finalize(self) -> None:
        for step in self._steps(self._final_steps):
            step.try_run()
        self.stop_firing()
