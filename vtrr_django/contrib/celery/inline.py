"""Run a Celery queue's jobs in the calling thread, without a broker. Tests use this."""

from __future__ import annotations

from contextvars import copy_context
from typing import cast

from celery.exceptions import Retry as CeleryRetry
from celery.utils import uuid

from vtrr_django.contrib.celery.dispatch import TriggerSender
from vtrr_django.contrib.celery.runner import TASK, Attempt, CeleryRunner
from vtrr_django.exceptions import Retry
from vtrr_django.execution.context import seconds_until
from vtrr_django.execution.leases import Lease
from vtrr_django.queues.dispatch import Dispatcher


class InlineRunner(CeleryRunner):
    """Passes the bound Celery task as ``self``, but schedules retries in the queue."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__()
        self._dispatcher = cast("TriggerSender", dispatcher)

    def run(self, lease: Lease) -> None:
        task, job = self._dispatcher.task(), lease.job
        context = copy_context()
        context.run(TASK.set, task)
        task.push_request(
            id=uuid(),  # As under a worker, this is the trigger's id.
            task=task.name,
            retries=job.delivery_count,
            hostname=lease.tracker.worker_id,
            called_directly=False,
        )
        try:
            context.run(super().run, lease)
        finally:
            task.pop_request()

    def _send_retry(self, attempt: Attempt) -> BaseException | None:
        retry = attempt.requested_retry
        if isinstance(retry, CeleryRetry):
            return Retry(seconds_until(retry.when), retry.exc)
        return retry
