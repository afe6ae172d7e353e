"""The statistics of queues, tenants, tasks and workers."""

from __future__ import annotations

from typing import ClassVar

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values


class QueueTotals(models.Model):
    """A queue's cumulative counters and the times of its latest events.

    Processes update the row every few seconds, so a killed process loses its most recent counts.
    """

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH, primary_key=True)
    leases = models.BigIntegerField(default=0)
    completed = models.BigIntegerField(default=0)
    failed = models.BigIntegerField(default=0, help_text="Jobs that failed permanently.")
    retried = models.BigIntegerField(default=0)
    snoozed = models.BigIntegerField(default=0)
    released = models.BigIntegerField(default=0)
    reclaimed = models.BigIntegerField(default=0, help_text="Leases that expired.")
    refused = models.BigIntegerField(default=0, help_text="Results reported for lost leases.")
    waits = models.TextField(blank=True, help_text="Histogram of waits before a lease.")
    runs = models.TextField(blank=True, help_text="Histogram of run times.")
    leased_at = InstantField(null=True, help_text="The last lease.")
    reclaimed_at = InstantField(null=True, help_text="When reclaim last ran.")
    beat_at = InstantField(null=True, help_text="When Celery beat last triggered reclaim.")
    unknown_at = InstantField(null=True, help_text="When a worker last got an unregistered task.")
    resumed_at = InstantField(null=True, help_text="When waiting jobs were last unblocked.")
    sampled_at = InstantField(null=True, help_text="The last minute that was sampled.")
    pruned_at = InstantField(null=True, help_text="When a worker last began to prune.")
    erased = models.TextField(null=True, help_text="When tenants were erased, by their checksums.")

    class Meta:
        verbose_name_plural = "queue totals"

    def __str__(self) -> str:
        return str(self.queue)


class QueueSample(models.Model):
    """A queue's activity and depth during one minute."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    at = InstantField(help_text="When the minute began.")
    leases = models.IntegerField(default=0)
    completed = models.IntegerField(default=0)
    failed = models.IntegerField(default=0)
    reclaimed = models.IntegerField(default=0)
    ready = models.IntegerField(null=True, help_text="Null if this minute was not sampled.")
    scheduled = models.IntegerField(null=True)
    leased = models.IntegerField(null=True)
    oldest_wait = models.FloatField(null=True, help_text="Seconds.")
    waiting = ExactTextField(blank=True, help_text="Ready jobs of the busiest tenants, as JSON.")

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "at"], name="vtrr_queue_sample_at"),
        ]

    def __str__(self) -> str:
        return f"{self.queue} {self.at}"


class PartitionSample(models.Model):
    """A tenant's activity during five minutes."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    at = InstantField(help_text="When the five minutes began.")
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    leases = models.IntegerField(default=0)
    completed = models.IntegerField(default=0)
    failed = models.IntegerField(default=0)
    worker_seconds = models.FloatField(default=0.0)
    waits = models.TextField(blank=True, help_text="Histogram of waits before a lease.")
    # Older workers insert rows without these columns.
    retried = models.IntegerField(db_default=0)
    finishes = models.CharField(
        max_length=500, db_default="", help_text="Finished jobs per ten seconds."
    )

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(
                fields=["queue", "at", "partition_key"], name="vtrr_partition_sample_at"
            ),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.partition_key} {self.at}"


class WorkerSighting(models.Model):
    """When a worker was last seen and when it last leased a job."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    worker_id = KeyField(max_length=values.MAX_WORKER_ID_LENGTH)
    started_at = InstantField(help_text="When the worker was first seen.")
    seen_at = InstantField()
    leased_at = InstantField(null=True, help_text="When the worker last leased a job.")
    jobs = models.BigIntegerField(default=0, help_text="Total number of leases.")
    holding = models.IntegerField(default=0, help_text="Leases it held when last seen.")
    slots = models.IntegerField(
        null=True, help_text="Jobs it can run at once, on a queue with RESERVE."
    )

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "worker_id"], name="vtrr_worker_id"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.worker_id}"


class FailedAttempt(models.Model):
    """The error from an attempt that was followed by a retry."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    job_id = KeyField(max_length=values.MAX_ID_LENGTH)
    at = InstantField()
    worker_id = KeyField(max_length=values.MAX_WORKER_ID_LENGTH, help_text="Empty if unknown.")
    error_class = KeyField(max_length=255)
    reason = ExactTextField()

    class Meta:
        indexes: ClassVar = [
            models.Index(fields=["queue", "job_id"], name="vtrr_attempt_job"),
            models.Index(fields=["queue", "at"], name="vtrr_attempt_at"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.job_id} {self.at}"


class TaskFields(models.Model):
    """The outcomes and run times of one task's attempts."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    at = InstantField()
    completed = models.BigIntegerField(default=0)
    failed = models.BigIntegerField(default=0)
    retried = models.BigIntegerField(default=0)
    runs = models.TextField(blank=True, help_text="Histogram of run times.")

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return f"{self.queue}: {self.task_name}"


class TaskSample(TaskFields):
    """A task's activity during the five minutes that start at the time in ``at``."""

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["queue", "at", "task_name"], name="vtrr_task_sample_at")
        ]


class TaskTotals(TaskFields):
    """A task's cumulative counters. ``at`` is when they last changed."""

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["queue", "task_name"], name="vtrr_task_name")
        ]
