"""Register the jobs, and record ``job_finished``."""

import os

from django.conf import settings
from django.dispatch import receiver

from tests.deployments.project import jobs
from vtrr_django import get_queue
from vtrr_django.signals import job_finished

queue = get_queue(*settings.VTRR["QUEUES"])
if os.environ["VTRR_TEST_RUNNER"] != "fair":
    queue.task(name="wait")(jobs.wait)
    queue.task(name="crash")(jobs.crash)
    queue.task(name="healthy")(jobs.healthy)
    queue.task(name="exhaust memory")(jobs.exhaust_memory)
if os.environ["VTRR_TEST_RUNNER"] == "worker" and queue.config.engine == "orm":
    queue.task(name="atomic", atomic=True)(jobs.wait)


@receiver(job_finished)
def on_finished(sender, signal, queue, **details):
    jobs.record("finished", **details)
