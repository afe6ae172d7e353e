"""The Celery app. Its broker is in the worker's memory, so it sends the first trigger itself."""

from celery import Celery, signals
from django.conf import settings

from vtrr_django import get_queue

app = Celery(broker="memory://")
app.autodiscover_tasks()


@signals.worker_ready.connect
def enqueue(**_):
    from tests.connections import jobs

    [name] = settings.VTRR["QUEUES"]
    task = get_queue(name).runnables[f"{jobs.__name__}.sleep_then_query"]
    task.enqueue(0.8, partition_key="a")  # type: ignore[attr-defined]
