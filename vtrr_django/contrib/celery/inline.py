"""Run a Celery queue's jobs in the calling thread, without a broker. Tests use this."""

from __future__ import annotations

from contextvars import copy_context
from datetime import UTC, datetime
from typing import cast

from celery.exceptions import Retry as CeleryRetry
from celery.utils import uuid

from vtrr_django.contrib.celery.dispatch import CeleryDispatcher
from vtrr_django.contrib.celery.runner import TASK, CeleryRunner, Run
from vtrr_django.domain.job import Outcome
from vtrr_django.exceptions import Retry
from vtrr_django.execution.leases import Lease
from vtrr_django.execution.source import WorkerHooks
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.queues.dispatch import Dispatcher


class InlineRunner(CeleryRunner):
    """Passes the bound Celery task as ``self``, but schedules retries in the queue."""

    def __init__(
        self, worker_id: str, watchdog: Watchdog, hooks: WorkerHooks, dispatcher: Dispatcher
    ) -> None:
        super().__init__(worker_id, watchdog, hooks, watch_limits=lambda: None)
        self._dispatcher = cast("CeleryDispatcher", dispatcher)

    def run(self, lease: Lease) -> Outcome | None:
        task, job = self._dispatcher.task(), lease.job
        context = copy_context()
        context.run(TASK.set, task)
        task.push_request(
            id=uuid(),  # As under a worker, this is the trigger's id.
            task=task.name,
            retries=job.delivery_count,
            hostname=self._worker_id,
            called_directly=False,
        )
        try:
            return context.run(super().run, lease)
        finally:
            task.pop_request()

    def _retry_of(self, lease: Lease, run: Run) -> BaseException | None:
        if not isinstance(run.again, CeleryRetry):
            return run.again
        when = run.again.when or 0.0
        if isinstance(when, datetime):
            when = (when.replace(tzinfo=when.tzinfo or UTC) - datetime.now(UTC)).total_seconds()
        return Retry(max(0.0, when), run.again.exc)
