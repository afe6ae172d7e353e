"""The running job, for code that doesn't receive a task's ``self``."""

from __future__ import annotations

import logging
from collections.abc import Mapping, Sequence
from contextvars import ContextVar
from datetime import UTC, datetime
from typing import Any, Literal, overload

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.ids import new_job_id

CURRENT_JOB: ContextVar[LeasedJob | None] = ContextVar("vtrr_job", default=None)

_RECORD_FIELDS = {
    "job_id": "id",
    "partition_key": "partition_key",
    "task_name": "task_name",
    "queue": "queue",
}


@overload
def current_job(*, always: Literal[True]) -> LeasedJob: ...
@overload
def current_job(*, always: bool = False) -> LeasedJob | None: ...
def current_job(*, always: bool = False) -> LeasedJob | None:
    """Return the job that is running this code, or None outside a job.

    Args:
        always: Return a placeholder instead of None. Its ``step()`` and ``iterate()`` only do the
            work, and its ``progress()`` does nothing.
    """
    job = CURRENT_JOB.get()
    return placeholder_job("", "", (), {}) if always and job is None else job


def placeholder_job(
    queue: str, task_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> LeasedJob:
    """Return a job for code that runs without a worker."""
    now = datetime.now(UTC)
    return LeasedJob(
        id=new_job_id(),
        queue=queue,
        task_name=task_name,
        args=list(args),
        kwargs=dict(kwargs),
        partition_key="",
        weight=1,
        priority=0,
        token="",
        delivery_count=0,
        timeouts=0,
        enqueued_at=now,
        lease_expires_at=now,
    )


class JobLogFilter(logging.Filter):
    """Adds ``job_id``, ``partition_key``, ``task_name`` and ``queue`` to records that lack them.

    Args:
        default: Their value outside a job.
    """

    def __init__(self, default: object = "-") -> None:
        super().__init__()
        self._default = default

    def filter(self, record: logging.LogRecord) -> bool:
        job = current_job()
        for name, attribute in _RECORD_FIELDS.items():
            vars(record).setdefault(name, getattr(job, attribute, self._default))
        return True
