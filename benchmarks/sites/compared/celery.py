"""Plain Celery on Redis, without results. The solo pool is its fastest for one job at a time."""

from __future__ import annotations

import time

from celery import Celery
from django.conf import settings

from benchmarks.sites.compared import jobs

app = Celery("benchmark", broker=settings.MORE["redis"])
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)

no_op, timed = app.task(jobs.no_op), app.task(jobs.timed)


def clear() -> None:
    app.control.purge()


def send_no_op(tenant: str) -> None:
    no_op.delay()


def send_timed(tenant: str, seconds: float) -> None:
    timed.delay(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    with app.producer_or_acquire() as producer:
        for _ in range(n):
            timed.apply_async(("large", 0, seconds), producer=producer)


def work() -> None:
    options = "--pool solo --loglevel WARNING --without-gossip --without-mingle --without-heartbeat"
    app.worker_main(["--quiet", "worker", *options.split()])
