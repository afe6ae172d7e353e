"""Keep async tasks out of a gevent or eventlet pool, whose greenlets would share their loop.

The broker chooses the worker for each message. If we sent them in a fixed rhythm, its choice could
always be the worker that has just refused the task.
"""

from __future__ import annotations

import inspect
import random
from typing import Any

from celery.exceptions import Ignore

from vtrr_django.contrib.celery.broker import logger
from vtrr_django.contrib.celery.pool import is_green, is_prefork
from vtrr_django.contrib.celery.triggers.dispatch import TriggerSender
from vtrr_django.domain.job.refusals import ASYNC_IN_GREENLET
from vtrr_django.execution.context import Runnable
from vtrr_django.execution.outcomes import UNKNOWN_TASK_DELAY


def is_refused(runnable: Runnable, request: Any) -> bool:
    """Return whether this worker's pool must not run a task."""
    is_pool = is_green() and not is_prefork() and not request.is_eager
    return is_pool and inspect.iscoroutinefunction(runnable.function)


def send_triggers(sender: TriggerSender, delay: float) -> None:
    """Offer a refused job to the workers again after ``delay`` seconds."""
    for _ in range(random.randint(1, 2)):  # noqa: S311 - RabbitMQ's consumers take turns
        sender.send_later(_with_jitter(delay))


def postpone_call_if_refused(task: Any) -> None:
    """Return the current call, which has no job, to the broker and raise ``Ignore``."""
    queue, request = task.vtrr_queue, task.request
    if is_refused(queue.resolve(task.name), request):
        message = "Celery message %s for task %s was postponed. %s"
        logger.error(message, request.id, task.name, ASYNC_IN_GREENLET, extra={"queue": queue.name})
        task.signature_from_request(countdown=_with_jitter(UNKNOWN_TASK_DELAY)).apply_async()
        raise Ignore


def _with_jitter(delay: float) -> float:
    return delay + random.uniform(0.01, 1.0)  # noqa: S311 - Redis's consumers poll once a second
