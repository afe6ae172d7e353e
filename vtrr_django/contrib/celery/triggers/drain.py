"""Let one trigger run several jobs, which is a *drain*.

Most of a short job's cost is its trigger's way through the broker and the worker's main process.
A drain skips only that: it calls Celery's tracer again for each job, with a new request. Hooks,
signals and the libraries that wrap the tracer therefore see each job as a task of its own.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Mapping
from contextvars import ContextVar
from typing import Any, Final

from celery import signals
from celery.utils import uuid

from vtrr_django.contrib.celery import pool
from vtrr_django.contrib.celery.broker import CRASHED, WAKEUP
from vtrr_django.contrib.celery.internals import current_app, has_own_method, other_receivers
from vtrr_django.contrib.celery.triggers import ledger
from vtrr_django.contrib.celery.triggers.consumer import get_consumer
from vtrr_django.contrib.celery.triggers.prefetch import Prefetch, is_plain
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.domain.settings.config import Prefetch as Prefetching
from vtrr_django.execution.leases import Lease
from vtrr_django.queues.queue import Queue
from vtrr_django.signals import job_finished
from vtrr_django.worker.prefetch_size import PREFETCH_SECONDS

SHORT_JOB_SECONDS: Final = 0.0025
"""Longer jobs are leased one at a time.

They would gain little, and would use up a concurrency limit while they wait.
"""

DRAIN: ContextVar[Drain | None] = ContextVar("vtrr_drain", default=None)


def run(
    tracer: Callable[..., object],
    seconds: float,
    name: str,
    trigger_id: str,
    request: dict[str, Any],
    *body: object,
) -> object:
    """Call Celery's tracer for each job leased within ``seconds``, and return its last result."""
    drain = Drain(current_app().tasks[name].vtrr_queue, trigger_id, seconds)
    clean = copy_request(request)
    token = DRAIN.set(drain)
    try:
        result = tracer(name, trigger_id, request, *body)
        with pool.soft_limit.ignored():
            while request_id := drain.next_request():
                result = tracer(name, request_id, _later_request(clean, request_id), *body)
    finally:
        DRAIN.reset(token)
        with pool.soft_limit.ignored():
            drain.end()
    return result


def copy_request(attributes: Mapping[str, Any]) -> dict[str, Any]:
    """Copy a request's attributes, so that one job's changes don't affect the next."""
    return {
        name: value.copy() if isinstance(value, (list, dict)) else value
        for name, value in attributes.items()
    }


def _later_request(clean: Mapping[str, Any], request_id: str) -> dict[str, Any]:
    request = copy_request(clean)
    request.update(id=request_id, root_id=request_id, correlation_id=request_id, eta=None)
    request.pop(WAKEUP, None)
    request.pop(CRASHED, None)
    return request


class Drain:
    """The state that lasts from one of a trigger's jobs to the next.

    Attributes:
        elapsed: How long after the trigger's own request the current one began.
        needs_successor: Whether the current request must send a trigger when it ends.
    """

    def __init__(self, queue: Queue, trigger_id: str, seconds: float) -> None:
        self.elapsed = 0.0
        self.needs_successor = True
        self._queue = queue
        self._consumer = get_consumer(queue)
        self._tracker = self._consumer.tracker
        self._prefetch = Prefetch(self._tracker, trigger_id)
        self._started_at = time.monotonic()
        self._until = self._started_at + seconds
        if pool.is_prefork() and pool.shared_file is not None and not self._prefetch.has_ledger:
            self._until = 0.0  # The main process could not tell which job it has reached.
        self._size = self._largest_size = 1
        self._goes_on = self._owes_trigger = False
        self._watched: dict[str, bool] = {}

    def next_request(self) -> str | None:
        """Return the id for the next job's request, or None if the drain has ended."""
        goes_on, self._goes_on = self._goes_on, False
        if not (goes_on and self._prefetch.waiting) or pool.is_shutting_down():
            return None
        self._prefetch.request_id = request_id = str(uuid())
        self.elapsed = time.monotonic() - self._started_at
        return request_id

    def next_lease(self, lease_one: Callable[[], Lease | None]) -> Lease | None:
        """Return the job of a later request. If a hook has been slow, it must lease another."""
        self._owes_trigger, self.needs_successor = False, True
        if (lease := self._prefetch.start_next()) is None:
            self._consumer.maintenance.resend_triggers(self._prefetch.break_up())
            if (lease := lease_one()) is not None:
                self._prefetch.record(running=lease)
        return lease

    def finish(self, lease: Lease, task: Any, *, may_go_on: bool) -> None:
        """Save a job's outcome, unless that can wait, and lease more jobs if there is time."""
        prefetch = self._prefetch
        if may_go_on and prefetch.waiting and self._can_defer(lease, task):
            prefetch.complete(lease)
        else:
            if is_last := not prefetch.waiting:
                self._consumer.prefetch_size = self._next_size(lease)
            wants_more = may_go_on and is_last and time.monotonic() < self._until
            prefetch.finish_and_lease(lease, self._consumer.prefetch_size if wants_more else 0)
            if wants_more:
                self._after_leasing(lease)
        if may_go_on and prefetch.waiting:
            self._goes_on = self._owes_trigger = True
            self.needs_successor = False

    def _can_defer(self, lease: Lease, task: Any) -> bool:
        """Return whether nothing of the project's would notice that the job still has its lease."""
        if not is_plain(lease.outcome) or lease.job.msg_id:
            return False
        if task.name not in self._watched:
            self._watched[task.name] = (
                job_finished.has_listeners(self._queue)
                or any(has_own_method(task, name) for name in ("on_success", "after_return"))
                or other_receivers(signals.task_success, signals.task_postrun)
            )
        return not self._watched[task.name]

    def _next_size(self, last: Lease) -> int:
        """Double the prefetch while its jobs are short. Only the ledger makes that safe."""
        config = self._tracker.config
        if not self._prefetch.has_ledger or config.max_timeouts in (1, 2):
            return 1  # A lost host would fail the waiting jobs, or make them suspects.
        most = ledger.MAX_LEASES if config.prefetch is Prefetching.BY_TIME else config.prefetch
        seconds = max(time.monotonic() - last.received_at, 1e-6) / self._size
        fitting = int(PREFETCH_SECONDS / 2 / seconds) if seconds < SHORT_JOB_SECONDS else 1
        return max(1, min(2 * self._consumer.prefetch_size, fitting, most, ledger.MAX_LEASES))

    def _after_leasing(self, finished: Lease) -> None:
        if size := len(self._prefetch.waiting):
            self._size = size
            self._largest_size = max(self._largest_size, size)
            self._consumer.prefetches.watch(self._prefetch)
        elif finished.outcome is not None and finished.outcome.kind is OutcomeKind.ACK:
            self.needs_successor = False  # It would find no job either.
            self._largest_size = 1

    def end(self) -> None:
        """End the remaining leases, and send the triggers that the last request hasn't."""
        ended = self._prefetch.break_up()
        self._consumer.prefetches.forget(self._prefetch)
        self._prefetch.close()
        if self._tracker.has_pending:
            self._consumer.renewer.wake()
        if self._owes_trigger:
            self._consumer.send_next()
        # Other triggers may have found no job, because the prefetches had used up a limit.
        if (count := max(ended, self._largest_size) - 1) and self._queue.dispatcher is not None:
            self._queue.dispatcher.dispatch(count)
