"""The running job, for code that doesn't receive a task's ``self``."""

from __future__ import annotations

import logging
from contextvars import ContextVar

from vtrr_django.domain.job import LeasedJob

CURRENT_JOB: ContextVar[LeasedJob | None] = ContextVar("vtrr_job", default=None)

_RECORD_FIELDS = {
    "job_id": "id",
    "partition_key": "partition_key",
    "task_name": "task_name",
    "queue": "queue",
}


def current_job() -> LeasedJob | None:
    """Return the job that is running this code, or None outside a job."""
    return CURRENT_JOB.get()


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
