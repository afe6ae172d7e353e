"""Describe a call to a Django task in the terms of a queue."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import fields
from datetime import datetime
from functools import cached_property
from inspect import Signature
from typing import Any

from vtrr_django.backend.metadata import dump_metadata
from vtrr_django.backend.results import new_result, project_time
from vtrr_django.backend.task import Options, call_signature, own_limits, task_options
from vtrr_django.conf import get_config
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.payloads.payload import add_metadata
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.queues.enqueuing.targets import Target
from vtrr_django.tasks.job_options import Trait, options_without
from vtrr_django.tasks.options import NO_OPTIONS
from vtrr_django.tasks.parameters import Parameters
from vtrr_django.tasks.task import BaseTask, Owner

_ITEM_KEYS = ("partition_key", *options_without(Trait.LOCK))
_NAMES = [field.name for field in fields(Options) if field.name in _ITEM_KEYS]


class _Description(BaseTask):
    def __init__(self, queue: Owner, task: Any) -> None:
        options = task_options(NO_OPTIONS, task, atomic=getattr(task, "atomic", False))
        super().__init__(queue, task.module_path, options)
        self._task = task

    @cached_property
    def call_signature(self) -> Signature:  # type: ignore[override]
        return call_signature(self._task)  # It is slow, and most jobs don't need it.


class DjangoTarget(Target):
    """The task of a new ``TaskResult``, with the options that ``using()`` gave it."""

    def __init__(self, queue: Owner, result: Any) -> None:
        self._task = task = result.task
        item = {"task": task.module_path, "args": result.args, "kwargs": result.kwargs}
        item |= {"priority": int(task.priority), "scheduled_at": task.run_after}
        item |= {name: value for name in _NAMES if (value := getattr(task, name, None)) is not None}
        super().__init__(task.queue_name, item, _Description(queue, task))

    @classmethod
    def checked(
        cls, queue: Owner, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> DjangoTarget:
        """Return the target of a later call, or raise a ValidationError for its arguments."""
        Parameters(task.module_path, call_signature(task)).check(args, kwargs, "")
        return cls(queue, new_result(task, "", args, kwargs, datetime.min))  # noqa: DTZ901 - unused

    def prepare(self, job: NewJob, now: datetime) -> NewJob:
        if limits := own_limits(self._task):
            _check_lease(self._task, *limits)
        metadata = dump_metadata(self._task, self._task.backend, project_time(now))
        return job._replace(payload=add_metadata(job.payload, metadata))


def _check_lease(task: Any, hard: float | None, soft: float | None) -> None:
    """Apply the system check ``vtrr.E009``, which cannot list Django's tasks."""
    config = get_config(task.queue_name)
    if not config.heartbeat and not (soft and hard and hard < config.lease_seconds):
        raise ConfigurationError(
            f"Task {task.module_path} may outlive its lease and run twice, because HEARTBEAT is "
            f"False for queue {task.queue_name!r}. It needs soft_time_limit < time_limit < "
            f"LEASE_SECONDS, but the values are {soft}, {hard}, {config.lease_seconds:g}."
        )
