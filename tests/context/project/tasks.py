import structlog

from tests.context.project import celery  # noqa: F401
from vtrr_django import get_queue


@get_queue("default").task
def ship(self):
    structlog.get_logger("shop").info(f"Attempt {self.request.retries + 1}")
    if not self.request.retries:
        raise self.retry(exc=ConnectionError("busy"), countdown=0)
