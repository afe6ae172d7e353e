"""What a queue needs to schedule, run and report on the jobs of Django's tasks."""

from __future__ import annotations

import json
import sys
from datetime import datetime
from typing import Any

from django.apps import apps

from vtrr_django.backend.compat import framework_of, task_package
from vtrr_django.backend.finished import send_finished
from vtrr_django.backend.metadata import load_task
from vtrr_django.backend.results import new_result, stored_result
from vtrr_django.backend.running import TaskRun, sender_of
from vtrr_django.backend.target import DjangoTarget
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.domain.context.tracing import traced
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.payloads.payload import read_metadata

__all__ = ["DjangoTarget", "TaskRun", "declared_names", "send_enqueued", "send_failed"]


def declared_names(queue: str) -> set[str]:
    """Return the names of a queue's Django tasks that the apps' loaded tasks modules contain."""
    modules = (sys.modules.get(f"{app.name}.tasks") for app in apps.get_app_configs())
    values = (value for module in modules if module for value in list(vars(module).values()))
    return {task.module_path for task in filter(task_package, values) if task.queue_name == queue}


def send_enqueued(queue: str, job: NewJob, metadata: dict[str, Any]) -> None:
    """Send ``task_enqueued`` for a job that didn't come from ``FairBackend.enqueue()``."""
    task, body = load_task(queue, job, metadata, metadata["backend"]), json.loads(job.payload)
    enqueued_at = datetime.fromisoformat(metadata["enqueued_at"])
    _send("task_enqueued", new_result(task, job.id, body["args"], body["kwargs"], enqueued_at))


def send_failed(job: JobStatus | None) -> None:
    """Send ``task_finished`` if a job that has failed without a worker is a Django task's."""
    if job and job.status == "failed" and (metadata := read_metadata(job.payload)):
        task = load_task(job.queue, job, metadata, metadata["backend"])
        enqueued_at = datetime.fromisoformat(metadata["enqueued_at"])
        result = stored_result(task, job, enqueued_at)
        with traced(), repeatable(False):
            send_finished(sender_of(task), result, job.error_class)


def _send(name: str, result: Any) -> None:
    signal = getattr(framework_of(result.task).signals, name)
    with traced(), repeatable(False):
        signal.send_robust(sender_of(result.task), task_result=result)
