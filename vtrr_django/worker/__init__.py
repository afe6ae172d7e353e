"""The threaded worker behind ``vtrr_worker``. It runs jobs from any ``JobSource``."""

from vtrr_django.exceptions import WorkerError
from vtrr_django.execution.context import MaxRetriesExceeded, Runnable, TaskContext, TaskRequest
from vtrr_django.execution.hooks import NoHooks, WorkerHooks
from vtrr_django.execution.source import JobSource
from vtrr_django.execution.summary import WorkerSummary
from vtrr_django.worker.process import replace_process
from vtrr_django.worker.worker import Worker

__all__ = [
    "JobSource",
    "MaxRetriesExceeded",
    "NoHooks",
    "Runnable",
    "TaskContext",
    "TaskRequest",
    "Worker",
    "WorkerError",
    "WorkerHooks",
    "WorkerSummary",
    "replace_process",
]
