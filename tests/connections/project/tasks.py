"""Register the jobs in a worker process."""

import os

from django.conf import settings

from tests.connections import jobs, sessions
from vtrr_django import get_queue
from vtrr_django.signals import job_finished

for name, config in settings.VTRR["QUEUES"].items():
    functions = [jobs.sleep_then_query] if config.get("CELERY_QUEUE") else jobs.ALL
    for function in [sessions.import_rows] if os.environ.get("VTRR_TEST_IMPORTS") else functions:
        get_queue(name).task(max_retries=0)(function)

if os.environ.get("VTRR_TEST_RECEIVER"):
    job_finished.connect(lambda **_: jobs.query(), weak=False)
