import logging
import os
import time

from celery import Celery
from django.db import connection
from django.dispatch import receiver

from tests.context.project.telemetry import write
from vtrr_django import get_queue, signals, tenant
from vtrr_django.client import RemoteQueue
from vtrr_django.contrib.celery import make_fair
from vtrr_django.execution.leases import LeaseTracker

app = Celery(broker="memory://", broker_transport_options={"polling_interval": 0.05})
runner = os.environ["VTRR_TEST_RUNNER"]
queue = get_queue("default")
if runner == "remote":
    url, secret = os.environ["VTRR_TEST_URL"], os.environ["VTRR_TEST_SECRET"]
    queue = RemoteQueue("default", base_url=url, secret=secret, visibility_timeout=2)


def mark(text):
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT '{text}'")


def work(self):
    mark("job")
    get_queue("default").put_all([{"task": "later", "delay": 3600}])
    mark("enqueued")
    time.sleep(1)  # The lease is renewed, and the other thread polls.
    write("done")


@receiver(signals.job_finished)
def on_finished(**kwargs):
    mark("receiver")


def settle(self, finished, *args, original=LeaseTracker.settle):
    if finished:
        logging.getLogger("vtrr_django").error("An error in a lease.")
    original(self, finished, *args)


LeaseTracker.settle = settle
if runner == "fair":
    make_fair(app)
    enqueue = app.task(work, bind=True).delay
else:
    enqueue = queue.task(work).enqueue


def enqueue_job():
    with tenant("acme"):
        enqueue()
