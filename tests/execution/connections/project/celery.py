"""The Celery app. Its broker is in the worker's memory, so it sends the first trigger itself."""

import json
import os

from celery import Celery, signals
from django.conf import settings

from vtrr_django import get_queue

app = Celery(broker="memory://")
app.conf["CELERY_DB_REUSE_MAX"] = int(os.environ.get("VTRR_TEST_REUSE_MAX", "0"))
app.autodiscover_tasks()


@signals.worker_ready.connect
def enqueue(**_):
    from tests.execution.connections import jobs, sessions

    [name] = settings.VTRR["QUEUES"]
    if aliases := os.environ.get("VTRR_TEST_IMPORTS"):
        task = get_queue(name).runnables[f"{sessions.__name__}.import_rows"]
        for tenant in ("acme", "globex"):
            task.queue(tenant, [{"args": json.loads(aliases)}] * 10)  # type: ignore[attr-defined]
        return
    task = get_queue(name).runnables[f"{jobs.__name__}.sleep_then_query"]
    task.enqueue(0.8, partition_key="a")  # type: ignore[attr-defined]
