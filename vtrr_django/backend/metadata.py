"""How a task is stored with a job and loaded again."""

from __future__ import annotations

from datetime import datetime
from importlib import import_module
from typing import Any

from django.core.exceptions import SuspiciousOperation
from django.utils.module_loading import import_string

from vtrr_django.backend.compat import task_package
from vtrr_django.backend.task import FairMixin, run_options, with_options
from vtrr_django.domain.job import LeasedJob, NewJob
from vtrr_django.domain.job.status import JobStatus
from vtrr_django.domain.job.unique_keys import is_unique


def import_task(path: str) -> Any:
    """Return the task whose function has this path.

    Raises:
        ImportError: The path doesn't exist.
        SuspiciousOperation: It leads to something other than a task or a task's function.
    """
    found = import_string(path)
    if task_package(found):
        return found
    # After "send_task = task(send)", the path leads to the function.
    if (task := _module_task(path, found)) is None:
        raise SuspiciousOperation(f"{path} is not a task, so it will not be called.")
    return task


def is_reloaded(task: Any, declared: Any) -> bool:
    """Return whether a reload of the task's module has replaced it with ``declared``."""
    return _layers(task.func) == _layers(declared.func) and not _module_task(
        task.module_path, task.func
    )


def _layers(function: Any) -> list[str]:
    """Return the names in the source of a function's wrappers, and of the function."""
    wrapped = getattr(function, "__wrapped__", None)
    code = getattr(function, "__code__", None)
    return [code.co_qualname if code else "", *(_layers(wrapped) if wrapped else ())]


def _module_task(path: str, function: object) -> Any:
    """Return the task of this function among the globals of the module in ``path``, or None."""
    values = list(vars(import_module(path.rpartition(".")[0])).values())
    return next((one for one in values if task_package(one) and one.func is function), None)


def dump_metadata(task: Any, backend: str, enqueued_at: datetime) -> dict[str, Any]:
    """Return what a job doesn't already know about its task."""
    metadata: dict[str, Any] = {"backend": backend, "enqueued_at": enqueued_at.isoformat()}
    if task.run_after is not None:
        metadata["run_after"] = task.run_after.isoformat()
    declared = import_task(task.module_path)
    if not isinstance(declared, FairMixin) and isinstance(task, FairMixin):
        metadata["fair"] = True  # using() added the options to another backend's task.
    if (own := run_options(task)) and (changed := own.items() - run_options(declared).items()):
        metadata["run_options"] = dict(sorted(changed))
    return metadata | ({"atomic": True} if getattr(task, "atomic", False) else {})


def load_task(
    queue: str, job: NewJob | LeasedJob | JobStatus, metadata: dict[str, Any], backend: str
) -> Any:
    """Return a job's task with the options that it was enqueued with."""
    run_after = metadata.get("run_after")
    return with_options(
        import_task(job.task_name),
        fair=metadata.get("fair", False),
        backend=backend,
        queue_name=queue,
        priority=job.priority,
        run_after=run_after and datetime.fromisoformat(run_after),
        partition_key=job.partition_key or None,
        weight=job.weight,
        msg_id=None if is_unique(job.msg_id) else job.msg_id,
        atomic=metadata.get("atomic", False),
        **metadata.get("run_options", {}),
    )
