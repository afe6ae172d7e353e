"""Convert jobs to Django's ``TaskResult``."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping, Sequence
from datetime import datetime
from itertools import chain
from typing import Any, Final

from django.conf import settings
from django.utils import timezone

from vtrr_django.backend.compat import framework_of
from vtrr_django.domain.job import LEASE_TIMEOUT, LeasedJob
from vtrr_django.domain.job.status import JobStatus

_STATUSES: Final = {
    "waiting": "READY",
    "running": "RUNNING",
    "completed": "SUCCESSFUL",
    "failed": "FAILED",
}


def normalized_contents(value: object) -> int | Iterable[Any] | None:
    """Return the parts of a value that Django's ``normalize_json()`` would copy."""
    if isinstance(value, Mapping):
        return chain.from_iterable(value.items())
    return value if isinstance(value, (int, Sequence)) else None


def new_result(
    task: Any, job_id: str, args: Sequence[Any], kwargs: Mapping[str, Any], enqueued_at: datetime
) -> Any:
    """Return the result of a task that has not run yet. This normalizes the arguments."""
    base = framework_of(task).base
    return base.TaskResult(
        task=task,
        id=job_id,
        status=base.TaskResultStatus.READY,
        enqueued_at=enqueued_at,
        started_at=None,
        last_attempted_at=None,
        finished_at=None,
        args=args,
        kwargs=kwargs,
        backend=task.backend,
        errors=[],
        worker_ids=[],
    )


def stored_result(task: Any, job: JobStatus, enqueued_at: datetime) -> Any:
    """Return the result of a job in any state."""
    payload = json.loads(job.payload)
    result = new_result(task, job.id, payload["args"], payload["kwargs"], enqueued_at)
    timed_out = job.error_class == LEASE_TIMEOUT  # Then job.timeouts includes the last attempt.
    add_earlier_attempts(result, job, job.delivery_count + job.timeouts - timed_out)
    if job.started_at is not None:
        add_attempt(result, job.worker_id or "", job.started_at)
    if job.status == "failed":
        add_error(result, job.error_class, job.traceback or job.reason)
    set_status(result, _STATUSES[job.status], _return_value=job.result)
    if job.finished_at is not None:
        set_finished_at(result, job.finished_at)
    return result


def add_earlier_attempts(result: Any, job: LeasedJob | JobStatus, count: int) -> None:
    """Add the ``count`` attempts before the current one. Those not in the log have no worker."""
    for attempt in job.earlier_attempts:
        add_attempt(result, attempt.worker_id, attempt.started_at)
        if attempt.error_class:
            add_error(result, attempt.error_class, attempt.traceback)
    result.worker_ids.extend([""] * (count - len(job.earlier_attempts)))


def add_attempt(result: Any, worker_id: str, started_at: datetime) -> None:
    """Record the start of an attempt."""
    # The times come from different clocks, but must stay in order.
    started_at = max(project_time(started_at), project_time(result.enqueued_at))
    result.worker_ids.append(worker_id)
    update(result, started_at=result.started_at or started_at, last_attempted_at=started_at)


def add_error(result: Any, error_class: str, traceback: str) -> None:
    """Record the error of an attempt. Django expects a class that can be imported."""
    path = {LEASE_TIMEOUT: "builtins.TimeoutError", "": "builtins.Exception"}.get(error_class)
    error = framework_of(result.task).base.TaskError
    result.errors.append(error(exception_class_path=path or error_class, traceback=traceback))


def set_finished_at(result: Any, finished_at: datetime) -> None:
    """Record the end of the last attempt."""
    finished_at = project_time(finished_at)
    update(result, finished_at=max(finished_at, result.last_attempted_at or finished_at))


def set_status(result: Any, status: str, **values: Any) -> None:
    """Set a result's status by its name, and any other attributes."""
    update(result, status=framework_of(result.task).base.TaskResultStatus[status], **values)


def update(result: Any, **values: Any) -> None:
    """Set attributes of a result, which is frozen."""
    for name, value in values.items():
        object.__setattr__(result, name, value)


def project_time(value: datetime) -> datetime:
    """Return a datetime that is aware or naive, like ``timezone.now()``."""
    if timezone.is_aware(value) == bool(settings.USE_TZ):
        return value
    convert = timezone.make_aware if settings.USE_TZ else timezone.make_naive
    return convert(value, timezone.get_default_timezone())
