"""Let ``Queue.schedule()`` enqueue Django's tasks in batches."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any

from vtrr_django.backend.backend import FairBackend, describe_task, job_item
from vtrr_django.backend.compat import framework_of
from vtrr_django.backend.metadata import dump_metadata
from vtrr_django.backend.results import new_result, project_time
from vtrr_django.backend.task import call_signature, with_options
from vtrr_django.core.targets import Target
from vtrr_django.domain.calls.parameters import Parameters
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.payloads.payload import add_metadata
from vtrr_django.queues.queue import Queue


class DjangoTarget(Target):
    """A Django task, with the options that ``using()`` gave it."""

    def __init__(
        self, queue: Queue, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> None:
        Parameters(task.module_path, call_signature(task), (), bind=False).check(args, kwargs, "")
        item = job_item(new_result(task, "", args, kwargs, datetime.min))  # noqa: DTZ901 - unused
        if (key := getattr(task, "partition_key", None)) is not None:
            item["partition_key"] = key
        super().__init__(task.queue_name, item, describe_task(queue, task, task.module_path))
        self._task = task

    def prepare(self, job: NewJob, now: datetime) -> NewJob:
        metadata = dump_metadata(self._task, self._task.backend, project_time(now))
        return job._replace(payload=add_metadata(job.payload, metadata))

    def stored(self, jobs: Sequence[NewJob], now: datetime) -> None:
        args, kwargs = self.item["args"], self.item["kwargs"]
        for job in jobs:
            task = with_options(self._task, partition_key=job.partition_key or None)
            result = new_result(task, job.id, args, kwargs, project_time(now))
            framework_of(task).signals.task_enqueued.send_robust(FairBackend, task_result=result)
