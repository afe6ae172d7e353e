"""Describe a later call of a task, a handler or a Django task."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, is_dataclass
from datetime import datetime
from typing import Any, cast

from vtrr_django.domain import integrations
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.values import describe, describe_kind
from vtrr_django.exceptions import ValidationError
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.tasks.message_types import decode, encode, message_name, refuse_unknown
from vtrr_django.tasks.task import BaseTask, Handler, Task
from vtrr_django.tasks.using import TaskWithOptions


@dataclass
class Target:
    """The call that a schedule or batch callback enqueues. ``item`` has its task and arguments."""

    queue: str
    item: dict[str, Any]
    runnable: BaseTask | None = None

    def prepare(self, job: NewJob, now: datetime) -> NewJob:
        return job


def target_of(
    queue: BaseQueue, task: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> Target:
    """Validate a task and its arguments, and return a description of the call to enqueue later."""
    if not isinstance(args, list | tuple):
        raise ValidationError("args", f"Must be a list, not {describe_kind(args)}.")
    if not isinstance(kwargs, Mapping):
        raise ValidationError("kwargs", f"Must be a dict, not {describe_kind(kwargs)}.")
    options: Mapping[str, Any] = {}
    if isinstance(task, TaskWithOptions):
        task, options = task.task, task.options
    if isinstance(task, Task):
        task.check_call(args, kwargs, "")
        item = {"task": task.name, "args": args, "kwargs": dict(kwargs), **options}
        return Target(task.owner.name, item, task)
    if hasattr(task, "module_path"):
        return cast(
            "Target", integrations.django_tasks().DjangoTarget.checked(queue, task, args, kwargs)
        )
    if isinstance(task, Handler):
        if args:
            problem = "Must be empty for a handler. Put the message's fields in kwargs."
            raise ValidationError("args", problem)
        message: Any = decode(task.message_type, dict(kwargs), on_unknown=refuse_unknown)
        return Target(task.owner.name, {"task": task.name, "kwargs": encode(message)}, task)
    if is_dataclass(type(task)) and not (args or kwargs):
        return Target(queue.name, {"task": message_name(type(task)), "kwargs": encode(task)})
    raise ValidationError(
        "task",
        "Must be a task of this queue or of Django, a handler, or a message without arguments, "
        f"not {describe(task)}.",
    )
