"""The periodic maintenance of a queue: its steps, their order and their intervals.

``vtrr_worker``, Celery workers, the HTTP server, Celery beat and ``vtrr_reclaim`` all use this
module. It is safe for several of them to maintain the same queue at once.

One thread runs all of a store's steps, so none may take long. A step with much to do stops after a
limit of its own, or pauses through ``domain/turns.py``, and continues after the other due steps.
"""

from __future__ import annotations

import logging
import math
import threading
import time
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Final

from django.db import DEFAULT_DB_ALIAS

from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import untraced
from vtrr_django.domain.leasing.request import REPORT_SECONDS
from vtrr_django.domain.turns import Turns
from vtrr_django.domain.values import pluralize
from vtrr_django.execution.forced_stops import ForcedStops
from vtrr_django.execution.groups import in_group
from vtrr_django.execution.hooks import WorkerHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.logs import Outage, logger
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.threads import RETRY_SECONDS, BackgroundThread

STEPS: Final = {
    "recover": "recovering leases",
    "slots": "reporting worker slots",
    "reclaim": "reclaiming leases",
    "reconnect": "checking the database",
    "send": "sending unsent and lost jobs",
    "pause": "updating the jobs of paused tasks",
    "fire": "firing schedules",
    "archive": "saving history",
    "stop": "reading stop requests",
    "unlock": "repairing locks",
    "finish": "finishing batches",
    "measure": "saving statistics",
    "inventory": "recording the store's contents",
    "prune": "pruning history",
}
"""The steps in order. Only a queue with schedules has "fire", and only a worker has "recover" and
"stop", "slots" if the queue has a ``RESERVE``, and "reconnect" if it is in Redis. "send" doesn't
depend on ``RELIABLE_ENQUEUE``, which may have been turned off while jobs were unsent."""

OPTIONAL_STEPS: Final = {"send", "pause", "fire", "unlock", "finish", "measure", "inventory"}
"""Jobs run without these, so beat only logs their errors and ``vtrr_reclaim`` runs them last."""

CLAIMED_STEPS: Final = ("inventory", "prune")
"""These visit all of a queue's tenants, so only one process runs them in each interval."""

EARLY: Final = 0.1
"""The part of its interval by which a step may run early, to join those of other queues."""

# Seconds. The RECLAIM_INTERVAL setting controls reclaiming.
ARCHIVE_INTERVAL = 1.0
MEASURE_INTERVAL = 10.0
INVENTORY_INTERVAL = 60.0
PRUNE_INTERVAL = 60.0
FIRST_MEASURE = 1.0
FIRST_PRUNE = 5.0

FINISH_BATCHES_SECONDS: Final = 0.5
"""How long one step works on batches, so that it doesn't delay the others."""

SEND_SECONDS: Final = 0.5
"""The same for unsent jobs."""

RESUME_SECONDS: Final = 0.5
"""The same for the jobs of a task whose resume was interrupted."""

STOP_SECONDS: Final = 3.0
"""How long a process that is stopping waits for a schedule to enqueue its jobs."""

MAX_FIRING_SECONDS: Final = 600.0
"""How long a burst worker or ``vtrr_reclaim`` waits for a schedule to enqueue its jobs."""

BEAT_INTERVAL: Final = 60.0
"""How often Celery beat maintains the queues that ``vtrr_worker`` runs."""


@dataclass
class MaintenanceStep:
    """A queue's periodic action, run every ``interval`` seconds and next at monotonic ``due``.

    It is skipped if ``claim`` returns False, because another process has run it. An action that
    has paused is due again at once.
    """

    action: Callable[[], object]
    interval: float
    due: float
    outage: Outage
    hooks: WorkerHooks | None
    claim: Callable[[], bool] | None = None
    turns: Turns = field(default_factory=Turns)

    @property
    def is_due(self) -> bool:
        return self.due <= time.monotonic()

    @property
    def is_paused(self) -> bool:
        return self.turns.has_more

    def run(self) -> object:
        self.due = time.monotonic() + self.interval
        is_ours = self.claim is None or self.outage.failures or self.is_paused
        with untraced(), repeatable(), self.turns.take():
            if self.hooks is not None:
                self.hooks.before_store()
            result = self.action() if is_ours or (self.claim and self.claim()) else None
        if self.is_paused:
            self.due = time.monotonic()
        return result

    def try_run(self) -> float:
        """Run the step and log any error. Return the seconds to back off, or 0 on success."""
        try:
            self.run()
        except Exception as error:  # noqa: BLE001 - the next run tries again
            return self.outage.failed(error)
        self.outage.recovered()
        return 0.0


def run_round(steps: Iterable[MaintenanceStep], run: Callable[[MaintenanceStep], object]) -> None:
    """Call ``run`` for the due steps, the longest overdue first, until one of them pauses.

    Otherwise, the pauses of many queues would add up.
    """
    for step in sorted(steps, key=lambda step: step.due):
        if step.is_due:
            run(step)
            if step.is_paused:
                return


def finish_paused(steps: Collection[MaintenanceStep]) -> None:
    """Run the steps that are due until none is paused, for a caller that has no next round."""
    while any(step.is_paused for step in steps):
        run_round(steps, MaintenanceStep.try_run)


RunStep = Callable[[JobSource, Callable[[], int]], object]
"""A wrapper that calls a maintenance step, which returns how many jobs it made ready."""


def create_steps(
    source: JobSource,
    *,
    worker_id: str = "",
    beat: bool = False,
    run: RunStep | None = None,
    tracker: LeaseTracker | None = None,
    hooks: WorkerHooks | None = None,
) -> dict[str, MaintenanceStep]:
    """Return a queue's periodic actions, like "reclaim", by name. A remote queue has none.

    ``worker_id`` is recorded as alive, and ``tracker`` has that worker's leases. ``beat`` is
    whether Celery beat runs the steps. ``hooks`` prepare the connections for each step. Steps that
    make jobs ready go through ``run(source, step)``, so that a worker can lease the jobs at once.
    """
    if (queue := source.maintained) is None:
        return {}
    extra = {"queue": source.name} | ({"worker_id": worker_id} if worker_id else {})
    steps: dict[str, MaintenanceStep] = {}
    call = run or (lambda source, action: action())

    def reclaim(deadline: float) -> int:
        if count := source.reclaim_before(deadline, dispatch=run is None):
            leases = pluralize(count, "expired lease")
            logger.info("Reclaimed %s on queue %s.", leases, source.name, extra=extra)
        return count

    def reclaim_with_grace() -> object:
        return source.with_grace(lambda deadline: call(source, partial(reclaim, deadline)))

    def fire() -> None:
        steps["fire"].due = queue.scheduler.tick() + time.monotonic()

    def finish(changed_only: bool = False) -> None:
        call(
            source,
            partial(
                queue.finish_batches, changed_only=changed_only, seconds=FINISH_BATCHES_SECONDS
            ),
        )

    def archive() -> None:
        queue.archive()
        finish(changed_only=True)  # This makes no query unless members have ended.

    now, interval = time.monotonic(), source.config.reclaim_interval
    database = source.database_wait if tracker else None
    send = partial(call, source, partial(_send_unsent, source, steps))
    may_have_records = source.config.reliable_enqueue or source.config.database == DEFAULT_DB_ALIAS
    reserving = tracker if source.config.reserve else None
    actions: dict[str, tuple[Callable[[], object] | None, float, float]] = {
        "recover": (tracker.recover if tracker else None, 0.0, source.config.lease_seconds / 6),
        "slots": (reserving.report_slots if reserving else None, 0.0, REPORT_SECONDS),
        "reclaim": (reclaim_with_grace, 0.0, interval),
        "reconnect": (database.poll if database else None, 0.0, ARCHIVE_INTERVAL),
        "send": (send if may_have_records else None, 0.0, interval),
        "pause": (partial(call, source, partial(_maintain_pauses, source, steps)), 0.0, interval),
        "fire": (fire if queue.scheduler.schedules else None, 0.0, RETRY_SECONDS),
        "archive": (archive, 0.0, ARCHIVE_INTERVAL),
        "stop": (
            partial(_poll_stops, ForcedStops(tracker), steps) if tracker else None,
            0.0,
            interval,
        ),
        "unlock": (partial(call, source, source.repair_locks), 0.0, interval),
        "finish": (finish, 0.0, interval),
        "measure": (
            lambda: queue.measure(tracker.reported_id if tracker else worker_id, beat=beat),
            FIRST_MEASURE,
            MEASURE_INTERVAL,
        ),
        "inventory": (source.record_inventory, FIRST_MEASURE, INVENTORY_INTERVAL),
        "prune": (queue.prune, FIRST_PRUNE, PRUNE_INTERVAL),
    }
    for name, (action, first_delay, every) in actions.items():
        if action is not None:
            outage = Outage(f"{STEPS[name]} for queue {source.name}", extra, logging.WARNING)
            claim = partial(source.claim_step, name, every * (1 - EARLY))
            steps[name] = MaintenanceStep(
                action,
                every,
                now + first_delay,
                outage,
                hooks,
                claim if name in CLAIMED_STEPS else None,
            )
    return steps


def _send_unsent(source: JobSource, steps: dict[str, MaintenanceStep]) -> int:
    count, pause = source.send_unsent(SEND_SECONDS)
    steps["send"].due = min(steps["send"].due, time.monotonic() + pause)
    return count


def _maintain_pauses(source: JobSource, steps: dict[str, MaintenanceStep]) -> int:
    count, has_more = source.maintain_pauses(RESUME_SECONDS)
    if has_more:
        steps["pause"].due = 0.0
    return count


def _poll_stops(stops: ForcedStops, steps: dict[str, MaintenanceStep]) -> None:
    steps["stop"].due = min(steps["stop"].due, stops.poll())


class MaintenanceThread(BackgroundThread):
    """Runs the maintenance steps of one store's queues when they are due.

    It sets the event ``ready`` once the step ``ready_after`` has run for every queue, and runs
    ``final_steps`` once more when it stops.
    """

    def __init__(self, trackers: Sequence[LeaseTracker], run: RunStep | None = None) -> None:
        first = trackers[0]
        super().__init__(f"vtrr-maintenance-{first.name}", first.hooks, first.worker_id)
        create = partial(create_steps, worker_id=self.worker_id, run=run, hooks=self.hooks)
        self._queues = [create(one.source, tracker=one) for one in trackers]
        self._trackers = trackers
        self._schedulers = [
            (one.source.maintained.scheduler, steps["fire"].outage)
            for one, steps in zip(trackers, self._queues, strict=True)
            if one.source.maintained is not None and "fire" in steps
        ]
        self.final_steps: Sequence[str] = ()
        self.ready, self.ready_after = threading.Event(), "fire"

    def needs_its_connections(self) -> bool:
        return any(tracker.held() for tracker in self._trackers)  # It may have to renew leases.

    def run_now(self, *names: str) -> None:
        """Run these steps, even if another process has just done so."""
        for step in self.steps(names):
            forced = replace(step, claim=None) if step.claim else step
            forced.try_run()
            if self.stopping:  # No tick will continue it.
                finish_paused([forced])

    @property
    def is_firing(self) -> bool:
        return any(scheduler.is_busy for scheduler, _ in self._schedulers)

    def stop_firing(self, timeout: float = STOP_SECONDS) -> None:
        """Wait briefly for schedules that are enqueuing jobs, then leave them to other workers."""
        deadline = time.monotonic() + timeout
        for scheduler, outage in self._schedulers:
            try:
                scheduler.close(deadline - time.monotonic())
            except Exception as error:  # noqa: BLE001 - the claim expires instead
                outage.failed(error)

    def withdraw_slots(self) -> None:
        """Let other workers know that this one will run no more jobs."""
        for tracker in self._trackers:
            tracker.slots = 0
        self.run_now("slots")

    def steps(self, names: Iterable[str] = STEPS) -> list[MaintenanceStep]:
        """Return all queues' steps in ``names`` order, so that slow archiving delays no reclaim."""
        return [steps[name] for name in names for steps in self._queues if name in steps]

    def tick(self) -> float:
        for name in STEPS:
            self._run_together(name)
            run_round(self.steps([name]), self._run_unless_stopping)
            if name == self.ready_after and not any(one.is_paused for one in self.steps([name])):
                self.ready.set()
        return min((step.due for step in self.steps()), default=math.inf)

    def _run_unless_stopping(self, step: MaintenanceStep) -> None:
        if not self.stopping:
            self.busy_since = time.monotonic()
            step.try_run()

    def steps_by_queue(self, name: str) -> dict[LeaseTracker, MaintenanceStep]:
        """Return one step of each queue that has it."""
        pairs = zip(self._trackers, self._queues, strict=True)
        return {tracker: steps[name] for tracker, steps in pairs if name in steps}

    def threads_of_store(self) -> Sequence[MaintenanceThread]:
        """Return the threads whose steps this one may run. None of them ticks while it does."""
        return [self]

    def _run_together(self, name: str) -> None:
        """Run a step for several queues at once. It stays due for those that need more."""
        if self.stopping or not any(step.is_due for step in self.steps([name])):
            return
        now = time.monotonic()
        soon = {
            tracker: step
            for thread in self.threads_of_store()
            for tracker, step in thread.steps_by_queue(name).items()
            if step.due <= now + EARLY * step.interval
            and not (step.outage.failures or step.is_paused)
        }
        if len(soon) <= 1:
            return
        self.busy_since = now
        for tracker in in_group(list(soon), lambda group: group.maintain(name)):
            soon[tracker].due = now + soon[tracker].interval

    def finalize(self) -> None:
        self.withdraw_slots()
        self.run_now(*self.final_steps)
        self.stop_firing()
