"""vtrr-django's jobs on a Celery worker."""

from __future__ import annotations

from typing import Any

import django
from celery import Celery
from django.conf import settings

from benchmarks.sites import jobs
from vtrr_django import get_queue

django.setup()
app = Celery("benchmark", broker=settings.REDIS_URL)
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)


@get_queue("default").task
def stamp(self: Any) -> None:
    jobs.stamp()


def send_stamps(n: int) -> None:
    for tenant in range(20):
        stamp.queue(f"tenant {tenant}", [{}] * (n // 20))
