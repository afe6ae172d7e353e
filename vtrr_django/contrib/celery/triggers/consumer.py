"""The leases and background threads that a Celery pool process keeps for each queue."""

from __future__ import annotations

import logging
import os
import signal
import threading
import time
from collections.abc import Hashable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import Any, Final, cast

from celery import signals
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.contrib.celery.internals import (
    current_app,
    is_terminating,
    pool_size,
    warn_if_untested,
    widen_result_pipe,
)
from vtrr_django.contrib.celery.pool import (
    SoftTimeLimitExceeded,
    has_processes,
    is_prefork,
    is_shutting_down,
    place,
)
from vtrr_django.contrib.celery.triggers.dispatch import TriggerSender
from vtrr_django.contrib.celery.triggers.forced_stops import kill_own_process
from vtrr_django.contrib.celery.triggers.pool_times import take_turn
from vtrr_django.contrib.celery.triggers.postponing import Postponing
from vtrr_django.contrib.celery.triggers.prefetch import PrefetchWatcher
from vtrr_django.contrib.celery.triggers.runner import CeleryRunner
from vtrr_django.contrib.celery.triggers.shared import SharedRunner
from vtrr_django.contrib.celery.triggers.wakeups import WakeupTriggers
from vtrr_django.domain.forks import at_fork, fork_safe_lock
from vtrr_django.domain.turns import Turns
from vtrr_django.execution import shared_loop
from vtrr_django.execution.connections.hooks import DjangoHooks
from vtrr_django.execution.connections.shared import ConnectionTurns
from vtrr_django.execution.leases import Lease, LeaseTracker, RunnerSetup
from vtrr_django.execution.logs import label, logger
from vtrr_django.execution.maintenance import STEPS, STOP_SECONDS, MaintenanceThread, finish_paused
from vtrr_django.execution.store_threads import StoreThreads
from vtrr_django.execution.threads import RETRY_SECONDS
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.execution.worker_id import new_worker_id
from vtrr_django.queues.queue import Queue

MAINTENANCE_SECONDS: Final = 5.0
"""How long a process that is exiting waits for the maintenance steps that are running."""

CATCH_UP_SECONDS: Final = 5.0
"""How often a pool runs the maintenance steps for which its processes are too short-lived."""


class CeleryMaintenanceThread(MaintenanceThread):
    """Maintains the queue, in case beat is not running, and resends triggers that failed."""

    def __init__(self, queue: Queue, tracker: LeaseTracker) -> None:
        super().__init__([tracker])
        self._queue = queue
        self._unsent = 0
        self._resend_at = 0.0
        self._steps_lock = threading.Lock()
        # Pool processes can be short-lived, so these steps first wait for a full interval.
        waiting = ("reclaim", "send", "pause", "archive", "stop", "unlock", "finish", "measure")
        for step in self.steps(waiting):
            step.due = time.monotonic() + step.interval
        self._first_due = {name: step.due for name in STEPS for step in self.steps([name])}

    def catch_up(self, *names: str) -> None:
        """Run those of these steps that have never run in this process, which is exiting."""
        if any(step.outage.failures for step in self.steps(["measure"])):
            return  # Each would wait for the database again.
        for name in names:
            for step in self.steps([name]):
                if step.due == self._first_due[name]:
                    step.try_run()
                    if step.is_paused:  # The pool's next processes may not live long enough either.
                        finish_paused(self.steps(names))

    def resend_triggers(self, count: int = 1) -> None:
        """Send triggers as soon as the broker is available."""
        if count:
            self._unsent += min(count, self._queue.config.max_concurrency)
            self.wake()

    def finish_remaining_batches(self) -> None:
        """Finish the batches that the step "archive" had no time for."""
        finish = partial(self._queue.finish_batches, changed_only=True)
        for step in self.steps(["finish"]):
            replace(step, action=finish, turns=Turns()).try_run()

    def threads_of_store(self) -> list[CeleryMaintenanceThread]:
        threads = (consumer.maintenance for consumer in _consumers.copy().values())
        return [one for one in threads if one.guard is self.guard and one.is_alive()]

    @contextmanager
    def paused(self, deadline: float) -> Iterator[None]:
        """Keep the store's threads from running steps. Wait for running ones until ``deadline``."""
        with ExitStack() as stack:
            for lock in [thread._steps_lock for thread in self.threads_of_store()]:
                if lock.acquire(timeout=max(0.0, deadline - time.monotonic())):
                    stack.callback(lock.release)
            yield

    def tick(self) -> float:
        if self._unsent and self._resend_at <= time.monotonic():
            self._resend_at = time.monotonic() + RETRY_SECONDS
            while self._unsent and cast("TriggerSender", self._queue.dispatcher).send_next():
                self._unsent -= 1
        with self._steps_lock:
            due = super().tick()
        return min(due, self._resend_at) if self._unsent else due


class _CeleryHooks(DjangoHooks):
    def _keeps(self, connection: BaseDatabaseWrapper) -> bool:
        return True  # The trigger saves the outcome with it, and Celery decides when to close it.


class Consumer:
    """The state that all triggers of one queue share in a process.

    Attributes:
        prefetch_size: How many jobs the last drain leased at once, or would have leased next.
    """

    def __init__(self, queue: Queue) -> None:
        worker_id, hooks = new_worker_id(place() and f"{place()} {queue.name}"), _CeleryHooks()
        setup = RunnerSetup(
            on_wait=WakeupTriggers(queue).on_wait,
            end_process=partial(kill_own_process, queue) if is_prefork() else None,
            is_stopping=is_shutting_down,
        )
        self.tracker = LeaseTracker(queue.source, worker_id, hooks, setup)
        watchdog = partial(Watchdog, _on_overdue, hooks, worker_id, SoftTimeLimitExceeded)
        self.runner, self.shared_runner = CeleryRunner(watchdog()), SharedRunner(watchdog())
        self.maintenance = CeleryMaintenanceThread(queue, self.tracker)
        self._threads = StoreThreads(
            [self.tracker], maintenance=self.maintenance, is_shutting_down=is_shutting_down
        )
        self.renewer = self._threads.renewer
        self.postponing = Postponing(self.tracker)
        self.prefetches = PrefetchWatcher(
            queue, self.tracker, self.renewer, self.maintenance.resend_triggers
        )
        self.prefetch_size = 1
        self._queue = queue
        # Threads of one kind take turns, so that a process doesn't need connections for each queue.
        self._turns = []
        for thread in (self.maintenance, self.renewer, self.tracker.monitor):
            key = queue.config.stores, type(thread)
            thread.guard = turns = _shared.setdefault(key, ConnectionTurns())
            self._turns.append(turns)

    def start(self) -> None:
        """Start the lease renewal and maintenance threads if they are not running."""
        if self.renewer.ident is not None:
            return
        with _lock:
            if self.renewer.ident is None:
                self.tracker.slots = _slots
                self._threads.start()

    def send_next(self) -> None:
        """Send a trigger's successor, now or as soon as the broker is available."""
        if not cast("TriggerSender", self._queue.dispatcher).send_next():
            self.maintenance.resend_triggers()

    def stop(self) -> None:
        """Save what is pending and stop the threads."""
        self.flush()
        self._threads.stop()
        for turns in self._turns:
            turns.close()

    def release_unstarted(self) -> None:
        """End the leases that remain after SIGTERM has interrupted a call to the store."""
        try:
            self.tracker.release_all()
            self.tracker.recover()
        except Exception as error:  # noqa: BLE001 - the leases expire instead
            self.tracker.outage.failed(error)

    def flush(self, deadline: float = 0.0) -> None:
        """Save pending outcomes and statistics.

        A maintenance thread may have taken statistics that it has not saved yet. This waits for it
        until the monotonic time ``deadline``.
        """
        self.tracker.flush()
        self.call_back()
        with self.maintenance.paused(deadline):
            self.maintenance.run_now("measure")

    def call_back(self, *, eager: bool = False) -> None:
        """Finish the batches whose last members have run in this process."""
        if self.tracker.monitor.has_run_members:
            self.maintenance.run_now("archive")
            if eager:  # No maintenance thread will continue.
                self.maintenance.finish_remaining_batches()


def _on_overdue(lease: Lease) -> None:
    """Enforce a hard time limit by killing the process, if it runs no other jobs."""
    shared_loop.replace_if_blocked_by(lease.job)
    prefork = is_prefork()
    logger.error(
        "Job %s exceeded its hard time limit and will be reclaimed when its lease expires. %s",
        label(lease.job),
        "Its process will be killed."
        if prefork
        else "Its thread cannot be stopped and is still running.",
        extra=lease.log_extra,
    )
    if prefork:
        for handler in logging.getLogger().handlers:
            handler.flush()
        os.kill(os.getpid(), signal.SIGKILL)


_consumers: dict[Queue, Consumer] = {}
_shared: dict[Hashable, ConnectionTurns] = {}
_lock = fork_safe_lock()
_slots = 1
"""How many triggers this process can run at once."""


def get_consumer(queue: Queue) -> Consumer:
    """Return this process's consumer for a queue. It is replaced when the settings change."""
    consumer = _consumers.get(queue)
    if consumer is None or consumer.tracker.config is not queue.config:
        with _lock:
            consumer = _consumers.get(queue)
            if consumer is None or consumer.tracker.config is not queue.config:
                if consumer is not None:
                    consumer.stop()
                consumer = _consumers[queue] = Consumer(queue)
    return consumer


def _on_process_init(**kwargs: object) -> None:
    widen_result_pipe()
    _start_consumed(current_app())


def _on_ready(sender: Any, **kwargs: object) -> None:
    global _slots  # noqa: PLW0603 - a process has one worker
    if any(hasattr(task, "vtrr_queue") for task in sender.app.tasks.values()):
        warn_if_untested()
    # The main process of a prefork pool runs no tasks, and must not fork with connections.
    if not has_processes(sender.pool):
        _slots = pool_size(sender)
        _start_consumed(sender.app)
    elif sender.prefetch_multiplier != 1 and not sender.app.conf.get("worker_disable_prefetch"):
        for queue in _consumed(sender.app):
            if queue.config.reserve:
                logger.warning(
                    "Queue %s has a RESERVE, but this worker prefetches triggers while it is busy, "
                    "so another worker's reserved slot can miss them. Set "
                    "CELERY_WORKER_PREFETCH_MULTIPLIER to 1.",
                    queue.name,
                    extra={"queue": queue.name},
                )


def _consumed(app: Any) -> list[Queue]:
    queues = {getattr(task, "vtrr_queue", None) for task in list(app.tasks.values())}
    names = app.amqp.queues.consume_from
    return [queue for queue in queues if queue is not None and queue.config.celery_queue in names]


def _start_consumed(app: Any) -> None:
    """Start maintenance without waiting for a trigger, which only maintenance might send."""
    for queue in _consumed(app):
        get_consumer(queue).start()


def _on_shutdown(**kwargs: object) -> None:
    deadline = time.monotonic() + MAINTENANCE_SECONDS
    consumers = list(_consumers.values())
    for consumer in consumers:
        if is_prefork() and is_terminating():
            consumer.release_unstarted()
        consumer.flush(deadline)
    # A process that is being replaced does more, because its successor may live no longer.
    replaced = is_prefork() and not is_shutting_down()
    if replaced and take_turn("maintenance", CATCH_UP_SECONDS):
        for consumer in consumers:
            with consumer.maintenance.paused(deadline):
                consumer.maintenance.catch_up(
                    "reclaim", "send", "pause", "archive", "unlock", "finish", "inventory", "prune"
                )
    for consumer in consumers:
        consumer.maintenance.withdraw_slots()
        consumer.maintenance.stop_firing(
            consumer.tracker.config.lease_seconds if replaced else STOP_SECONDS
        )


at_fork(after_in_child=_consumers.clear)
at_fork(after_in_child=_shared.clear)
signals.worker_process_init.connect(_on_process_init, weak=False)
signals.worker_ready.connect(_on_ready, weak=False)
signals.worker_process_shutdown.connect(_on_shutdown, weak=False)
signals.worker_shutdown.connect(_on_shutdown, weak=False)
