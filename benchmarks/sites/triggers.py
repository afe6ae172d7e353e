"""A queue with one task on a Celery worker, with the default settings of both."""

from __future__ import annotations

from typing import Any

import django
from celery import Celery
from django.conf import settings

from benchmarks.sites import jobs

django.setup()  # The settings choose the checkout from which vtrr_django is imported.

from vtrr_django import get_queue  # noqa: E402

TENANTS = 20

app = Celery("benchmark", broker=settings.REDIS_URL)
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)
queue = get_queue("default")


@queue.task
def stamp(self: Any, seconds: float) -> None:
    jobs.stamp(seconds)


def send_stamps(n: int, seconds: float) -> None:
    for tenant in range(TENANTS):
        stamp.queue(f"tenant {tenant}", [{"args": [seconds]}] * (n // TENANTS))
