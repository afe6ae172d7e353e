"""vtrr-django's jobs on a Celery worker."""

from __future__ import annotations

import time
from typing import Any

import django
from celery import Celery
from django.conf import settings

from benchmarks.sites import jobs
from vtrr_django import get_queue

django.setup()
app = Celery("benchmark", broker=settings.REDIS_URL)
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)
app.conf["CELERY_DB_REUSE_MAX"] = 10_000  # Otherwise, each trigger reconnects to the database.
queue = get_queue("default")


@queue.task
def played(self: Any, tenant: str, sent_at: float, seconds: float) -> None:
    jobs.played(tenant, sent_at, seconds)


def clear() -> None:
    app.control.purge()
    if queue.config.engine == "redis":
        queue.engine.commands.call("FLUSHDB")


def send_played(tenant: str, seconds: float) -> None:
    played.enqueue(tenant, time.time(), seconds, partition_key=tenant)


def work(pool: str) -> None:
    options = f"{pool} --loglevel WARNING --without-gossip --without-mingle --without-heartbeat"
    app.worker_main(["--quiet", "worker", "--queues", "celery", *options.split()])
