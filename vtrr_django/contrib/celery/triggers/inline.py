"""Run a Celery queue's jobs in the calling thread, without a broker. Tests use this."""

from __future__ import annotations

from contextlib import ExitStack
from contextvars import copy_context
from typing import cast

from celery.exceptions import Retry as CeleryRetry
from celery.utils import uuid

from vtrr_django.contrib.celery.triggers.dispatch import TriggerSender
from vtrr_django.contrib.celery.triggers.runner import TASK, CeleryAttempt, CeleryRunner
from vtrr_django.contrib.celery.triggers.shared import switch_task
from vtrr_django.exceptions import Retry
from vtrr_django.execution.context import Runnable, seconds_until
from vtrr_django.execution.leases import Lease
from vtrr_django.queues.enqueuing.dispatch import Dispatcher


class InlineRunner(CeleryRunner):
    """Passes the bound Celery task as ``self``, but schedules retries in the queue."""

    def __init__(self, dispatcher: Dispatcher) -> None:
        super().__init__()
        self._dispatcher = cast("TriggerSender", dispatcher)

    def run(self, lease: Lease) -> None:
        task, job = self._dispatcher.task(), lease.job
        task.push_request(
            id=uuid(),  # As under a worker, this is the trigger's id.
            task=task.name,
            retries=job.delivery_count,
            hostname=lease.tracker.worker_id,
            called_directly=False,
        )
        with ExitStack() as stack:
            stack.callback(task.pop_request)
            stack.callback(TASK.reset, TASK.set(task))
            if (own := self._dispatcher.task_of(job, task.app)) not in (None, task):
                stack.enter_context(switch_task(task, own, job))
            copy_context().run(super().run, lease)

    def refusal(self, runnable: Runnable) -> None:
        """Accept every task, because there is no pool."""

    def _schedule_retry(self, attempt: CeleryAttempt) -> BaseException | None:
        if isinstance(retry := attempt.pending_retry, CeleryRetry):
            attempt.pending_retry = Retry(seconds_until(retry.when), retry.exc)
        return attempt.pending_retry
