"""Background jobs for Django that are fair between tenants.

Get a queue with :func:`get_queue`, register a function with ``@queue.task``, and call the
task's ``enqueue()`` method with the tenant as ``partition_key``.

Public names are imported lazily, so importing this package does not load settings or models.
"""

from __future__ import annotations

from importlib import import_module
from typing import TYPE_CHECKING, Any

from vtrr_django.domain import integrations as _integrations

if TYPE_CHECKING:
    from vtrr_django.domain.context.current_job import JobLogFilter, current_job
    from vtrr_django.domain.context.current_tenant import current_tenant, tenant
    from vtrr_django.domain.context.propagation import Propagator
    from vtrr_django.domain.estimates import Estimate
    from vtrr_django.domain.job import JobInfo, JobPage, LeasedJob, PartitionStats
    from vtrr_django.domain.job.batch_status import BatchStage, BatchStatus
    from vtrr_django.domain.job.erasure import Erasure
    from vtrr_django.domain.job.explanation import Explanation, Reason
    from vtrr_django.domain.job.progress import Progress
    from vtrr_django.domain.job.requeued import Requeued
    from vtrr_django.domain.job.status import BatchResult, JobStatus, StatusPage
    from vtrr_django.domain.settings.retry import RetryPolicy
    from vtrr_django.exceptions import (
        ConfigurationError,
        Discard,
        DuplicateJobError,
        JobExpired,
        JobStopped,
        JobYielded,
        QuotaExceeded,
        Snooze,
        SoftTimeLimitExceeded,
        StoreUnavailable,
        UnknownQueueError,
        ValidationError,
        VTRRError,
    )
    from vtrr_django.queues.queue import Queue, get_queue
    from vtrr_django.queues.schedules.schedule import Schedule
    from vtrr_django.queues.tenant import TenantQueue
    from vtrr_django.tasks.using import TaskWithOptions

__version__ = "0.7.0"

__all__ = [
    "BatchResult",
    "BatchStage",
    "BatchStatus",
    "ConfigurationError",
    "Discard",
    "DuplicateJobError",
    "Erasure",
    "Estimate",
    "Explanation",
    "JobExpired",
    "JobInfo",
    "JobLogFilter",
    "JobPage",
    "JobStatus",
    "JobStopped",
    "JobYielded",
    "LeasedJob",
    "PartitionStats",
    "Progress",
    "Propagator",
    "Queue",
    "QuotaExceeded",
    "Reason",
    "Requeued",
    "RetryPolicy",
    "Schedule",
    "Snooze",
    "SoftTimeLimitExceeded",
    "StatusPage",
    "StoreUnavailable",
    "TaskWithOptions",
    "TenantQueue",
    "UnknownQueueError",
    "VTRRError",
    "ValidationError",
    "__version__",
    "current_job",
    "current_tenant",
    "get_queue",
    "tenant",
]

if not TYPE_CHECKING:  # a type checker that saw __getattr__ would accept every name
    _MODULES = {
        "BatchResult": "domain.job.status",
        "BatchStage": "domain.job.batch_status",
        "BatchStatus": "domain.job.batch_status",
        "Erasure": "domain.job.erasure",
        "Estimate": "domain.estimates",
        "Explanation": "domain.job.explanation",
        "JobInfo": "domain.job",
        "JobLogFilter": "domain.context.current_job",
        "JobPage": "domain.job",
        "JobStatus": "domain.job.status",
        "LeasedJob": "domain.job",
        "PartitionStats": "domain.job",
        "Progress": "domain.job.progress",
        "Propagator": "domain.context.propagation",
        "Queue": "queues.queue",
        "Reason": "domain.job.explanation",
        "Requeued": "domain.job.requeued",
        "RetryPolicy": "domain.settings.retry",
        "Schedule": "queues.schedules.schedule",
        "StatusPage": "domain.job.status",
        "TaskWithOptions": "tasks.using",
        "TenantQueue": "queues.tenant",
        "current_job": "domain.context.current_job",
        "current_tenant": "domain.context.current_tenant",
        "get_queue": "queues.queue",
        "tenant": "domain.context.current_tenant",
    }

    def __getattr__(name):
        if name not in __all__:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        module = import_module(f"{__name__}.{_MODULES.get(name, 'exceptions')}")
        value = globals()[name] = getattr(module, name)
        return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})


def _steps() -> Any:
    from vtrr_django.steps import calls  # noqa: PLC0415 - it loads Django's ORM

    return calls


def _django_tasks() -> Any:
    from vtrr_django.backend import jobs  # noqa: PLC0415 - it needs the Tasks framework

    return jobs


def _celery_dispatcher(queue: Any) -> Any:
    from vtrr_django.contrib.celery import CeleryDispatcher  # noqa: PLC0415 - it needs Celery

    return CeleryDispatcher(queue)


def _fair_tasks() -> Any:
    from vtrr_django.contrib.celery.fair import pausing  # noqa: PLC0415 - it needs Celery

    return pausing


def _redis_broker() -> tuple[str, int | None] | None:
    from vtrr_django.contrib.celery.inspect import redis_broker  # noqa: PLC0415 - it needs Celery

    return redis_broker()


_integrations.steps = _steps
_integrations.django_tasks = _django_tasks
_integrations.celery_dispatcher = _celery_dispatcher
_integrations.fair_tasks = _fair_tasks
_integrations.redis_broker = _redis_broker
