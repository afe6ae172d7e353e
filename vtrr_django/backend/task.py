"""The class of ``@task`` functions, and how a task is stored with a job and loaded again."""

from __future__ import annotations

from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from importlib import import_module
from typing import Any, Self

from django.core.exceptions import SuspiciousOperation
from django.utils import timezone
from django.utils.module_loading import import_string

from vtrr_django.backend.compat import InvalidTask, Task
from vtrr_django.domain import values
from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job_status import JobStatus
from vtrr_django.domain.values import Key
from vtrr_django.exceptions import ValidationError


@dataclass(frozen=True, slots=True, kw_only=True)
class FairTask(Task):  # type: ignore[misc]
    """A task with the options of a fair queue.

    Attributes:
        partition_key: The tenant. Defaults to the current tenant, if there is one.
        weight: The job's cost in fair scheduling, 1 to 1,000,000.
        msg_id: An idempotency key. Repeating it returns the first job's result.
        atomic: Whether the task's writes and the job's completion are one transaction.
    """

    partition_key: Key | None = None
    weight: int = 1
    msg_id: Key | None = None
    atomic: bool = False

    def __post_init__(self) -> None:
        try:
            values.check_weight(self.weight, "weight")
            object.__setattr__(self, "msg_id", values.check_msg_id(self.msg_id, "msg_id"))
            if (key := self.partition_key) is not None:
                key = values.check_partition_key(key, "partition_key", required=False)
                object.__setattr__(self, "partition_key", key)
        except ValidationError as error:
            raise InvalidTask(str(error)) from None
        if not isinstance(self.atomic, bool):
            raise InvalidTask(f"atomic: Must be True or False, not {values.describe(self.atomic)}.")
        if not (self.run_after is None or isinstance(self.run_after, datetime)):
            given = values.describe(self.run_after)
            raise InvalidTask(f"run_after: Must be a datetime or a timedelta, not {given}.")
        Task.__post_init__(self)  # super() doesn't work in a dataclass with slots.

    def using(
        self,
        *,
        partition_key: Key | None = None,
        weight: int | None = None,
        msg_id: Key | None = None,
        atomic: bool | None = None,
        run_after: datetime | timedelta | None = None,
        **options: Any,
    ) -> Self:
        """Return a copy with these options, and Django's. A timedelta counts from now."""
        if isinstance(run_after, timedelta):
            run_after = timezone.now() + run_after
        task: Self = Task.using(self, run_after=run_after, **options)
        ours = {"partition_key": partition_key, "weight": weight, "msg_id": msg_id}
        changes: dict[str, Any] = {
            name: value for name, value in (ours | {"atomic": atomic}).items() if value is not None
        }
        return replace(task, **changes) if changes else task


def import_task(path: str) -> Any:
    """Return the task whose function has this path.

    Raises:
        ImportError: The path doesn't exist.
        SuspiciousOperation: It leads to something other than a task or a task's function.
    """
    found = import_string(path)
    if isinstance(found, Task):
        return found
    # After "send_task = task(send)", the path leads to the function.
    for value in list(vars(import_module(path.rpartition(".")[0])).values()):
        if issubclass(type(value), Task) and value.func is found:  # Don't evaluate lazy objects.
            return value
    raise SuspiciousOperation(f"{path} is not a task, so it will not be called.")


def dump_metadata(task: Any, backend: str, enqueued_at: datetime) -> dict[str, Any]:
    """Return what a job doesn't already know about its task."""
    metadata = {"backend": backend, "enqueued_at": enqueued_at.isoformat()}
    if task.run_after is not None:
        metadata["run_after"] = task.run_after.isoformat()
    return metadata | ({"atomic": True} if getattr(task, "atomic", False) else {})


def load_task(job: LeasedJob | JobStatus, metadata: dict[str, Any], backend: str) -> Any:
    """Return a job's task with the options that it was enqueued with."""
    run_after = metadata.get("run_after")
    return with_options(
        import_task(job.task_name),
        backend=backend,
        queue_name=job.queue,
        priority=job.priority,
        run_after=run_after and datetime.fromisoformat(run_after),
        partition_key=job.partition_key or None,
        weight=job.weight,
        msg_id=job.msg_id,
        atomic=metadata.get("atomic", False),
    )


def with_options(task: Any, **options: Any) -> Any:
    """Copy a task without validating it, because its queue may have left the settings.

    Options that the task's class doesn't have are ignored.
    """
    copy = object.__new__(type(task))
    for name in task.__dataclass_fields__:
        object.__setattr__(copy, name, options[name] if name in options else getattr(task, name))
    return copy
