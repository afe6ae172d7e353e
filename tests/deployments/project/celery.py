"""The Celery app. As a script, it sends one task."""

import os
import sys

import django
from celery import Celery
from django.conf import settings

from tests.deployments.project import jobs
from vtrr_django.contrib.celery import make_fair

app = Celery(broker=os.environ["VTRR_TEST_BROKER"])
app.autodiscover_tasks()
if os.environ["VTRR_TEST_RUNNER"] == "fair":
    make_fair(app, queues={"celery": next(iter(settings.VTRR["QUEUES"]))})
    app.task(name="wait", bind=True, acks_late=True)(jobs.wait)
    app.task(name="healthy", bind=True, acks_late=True)(jobs.healthy)
    app.task(name="exhaust memory", bind=True, acks_late=True)(jobs.exhaust_memory)
    app.task(name="plain", bind=True)(jobs.wait)

if __name__ == "__main__":
    django.setup()
    app.send_task(sys.argv[1])
