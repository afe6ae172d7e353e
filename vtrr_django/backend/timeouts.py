"""Send Django's ``task_finished`` for a job that has failed at ``MAX_TIMEOUTS``."""

from __future__ import annotations

import json
from datetime import datetime

from vtrr_django.backend.compat import framework_of
from vtrr_django.backend.metadata import load_task
from vtrr_django.backend.results import stored_result
from vtrr_django.backend.running import sender_of
from vtrr_django.domain.context.tracing import traced
from vtrr_django.engines.base import Engine
from vtrr_django.execution.logs import logger


def report(engine: Engine, job_id: str) -> None:
    """Send the signal if the job is a Django task's. Errors are logged."""
    try:
        job = engine.find(job_id)
        if job and job.status == "failed" and (metadata := json.loads(job.payload).get("metadata")):
            task = load_task(job, metadata, metadata["backend"])
            result = stored_result(task, job, datetime.fromisoformat(metadata["enqueued_at"]))
            signal = framework_of(task).signals.task_finished
            with traced():
                signal.send_robust(sender_of(task), task_result=result)
    except (Exception, SystemExit):  # noqa: BLE001 - the caller may have leased other jobs
        extra = {"queue": engine.name, "job_id": job_id}
        logger.exception("Could not send task_finished for job %s.", job_id, extra=extra)
