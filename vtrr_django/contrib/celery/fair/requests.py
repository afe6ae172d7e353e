"""Connect the requests that Celery creates to their jobs and tenants."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from celery import signals

from vtrr_django.contrib.celery import internals
from vtrr_django.contrib.celery.fair.delivery import delivery_of
from vtrr_django.contrib.celery.fair.feeder import Feeder
from vtrr_django.contrib.celery.fair.options import ATTRIBUTE, NEVER_HELD, TENANT
from vtrr_django.contrib.celery.fair.running import Run, run_task, submit


def _on_received(request: Any, **kwargs: Any) -> None:
    if getattr(request.app, ATTRIBUTE, None) is None:
        return
    if delivery := delivery_of(request.message.properties):
        delivery.follow(request)
    elif key := request.request_dict.get(TENANT):
        # The runner of a @queue.task enters TENANT_SCOPE itself.
        scoped = not (
            request.task.name.startswith(NEVER_HELD) or hasattr(request.task, "vtrr_queue")
        )
        internals.intercept_execution(request, partial(submit, run_task, Run(key, scoped)))


def on_request(feeder: Feeder, to_pool: Callable[[Any], object], request: Any) -> None:
    """Receive a request that is ready to run, from a job or from the broker."""
    if delivery := delivery_of(request.message.properties):
        delivery.wait_for_room(to_pool)
    elif (order := feeder.order) is None:
        to_pool(request)
    else:
        if not order.hold(to_pool, request):
            to_pool(request)
        feeder.wake()  # It may now be another queue's turn.


def _on_revoked(request: Any, expired: bool, **kwargs: Any) -> None:
    if delivery := delivery_of(request.properties):
        delivery.revoked(expired=expired)


signals.task_received.connect(_on_received, weak=False)
signals.task_revoked.connect(_on_revoked, weak=False)
