"""A task from celery-batches."""

from celery import shared_task
from celery_batches import Batches

from tests.contrib.celery.fair.project.tasks import record


@shared_task(base=Batches, flush_every=10, flush_interval=600)
def collect(requests):
    record("batch", "ran", *(request.args[0] for request in requests))
