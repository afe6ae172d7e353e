"""The app's models."""

from vtrr_django.models.batches import Batch, BatchAddition, BatchHold, BatchMember
from vtrr_django.models.interfaces import BulkAction, ImportedJob, Nonce
from vtrr_django.models.jobs import CompletedJob, FailedJob, Job, JobKey, JobResult
from vtrr_django.models.locks import LockRequest
from vtrr_django.models.queues import Partition, QueueState, RateBucket
from vtrr_django.models.records import JobRecord, LeaseRecord, QueueRecord, SiteRecord, TenantRecord
from vtrr_django.models.running import JobProgress, JobStep, MergedJob, StopRequest, YieldClaim
from vtrr_django.models.schedules import ScheduleState
from vtrr_django.models.statistics import (
    FailedAttempt,
    PartitionSample,
    QueueSample,
    QueueTotals,
    TaskSample,
    TaskTotals,
    WorkerSighting,
)
from vtrr_django.models.stores import StoreSighting
from vtrr_django.models.unsent import UnsentJob

__all__ = [
    "Batch",
    "BatchAddition",
    "BatchHold",
    "BatchMember",
    "BulkAction",
    "CompletedJob",
    "FailedAttempt",
    "FailedJob",
    "ImportedJob",
    "Job",
    "JobKey",
    "JobProgress",
    "JobRecord",
    "JobResult",
    "JobStep",
    "LeaseRecord",
    "LockRequest",
    "MergedJob",
    "Nonce",
    "Partition",
    "PartitionSample",
    "QueueRecord",
    "QueueSample",
    "QueueState",
    "QueueTotals",
    "RateBucket",
    "ScheduleState",
    "SiteRecord",
    "StopRequest",
    "StoreSighting",
    "TaskSample",
    "TaskTotals",
    "TenantRecord",
    "UnsentJob",
    "WorkerSighting",
    "YieldClaim",
]
