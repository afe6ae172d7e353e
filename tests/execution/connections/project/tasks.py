"""Register the jobs in a worker process."""

import os

import celery
from django.conf import settings

from tests.execution.connections import jobs, sessions
from vtrr_django import get_queue
from vtrr_django.signals import job_finished


class Preparing(celery.Task):
    """With several tasks, these hooks get each job. They then leave its tenant in the session."""

    def before_start(self, task_id, args, kwargs):
        self.stage()
        sessions.query("postgres", "SET app.prepared TO 'yes'")

    def on_success(self, retval, task_id, args, kwargs):
        self.stage()

    def stage(self):
        job = getattr(self.request, "vtrr_job", None)
        if job is not None and not os.environ.get("VTRR_TEST_REUSE_MAX"):
            found = sessions.stage("postgres", job.partition_key)
            assert found <= {job.partition_key}, f"The hook of {job.partition_key} saw {found}"


for name, config in settings.VTRR["QUEUES"].items():
    if count := int(os.environ.get("VTRR_TEST_PREPARED_TASKS", "0")):
        for task_name in [f"{sessions.__name__}.import_rows", "other"][:count]:
            get_queue(name).task(name=task_name, base=Preparing)(sessions.import_prepared_rows)
        continue
    functions = [jobs.sleep_then_query] if config.get("CELERY_QUEUE") else jobs.ALL
    for function in [sessions.import_rows] if os.environ.get("VTRR_TEST_IMPORTS") else functions:
        get_queue(name).task(max_retries=0)(function)

if os.environ.get("VTRR_TEST_RECEIVER"):
    job_finished.connect(lambda **_: jobs.query(), weak=False)
