"""The database tables. Change live jobs and partitions only through a queue's methods."""

from __future__ import annotations

from typing import ClassVar

from django.db import models
from django.utils.translation import gettext_lazy

from vtrr_django.domain import values
from vtrr_django.domain.rates import MAX_RATE_LENGTH
from vtrr_django.domain.signature import NONCE_LENGTH
from vtrr_django.domain.states import State
from vtrr_django.engines.sql.fields import ExactTextField, InstantField, KeyField


class QueueState(models.Model):
    """A queue's pause flag, throttle and current busy period."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH, primary_key=True)
    paused = models.BooleanField(default=False)
    period = models.BigIntegerField(
        default=1, help_text="The current busy period. A new period resets all virtual times."
    )
    throttled_until = InstantField(null=True, blank=True)

    class Meta:
        verbose_name = gettext_lazy("queue")
        verbose_name_plural = gettext_lazy("queues")
        permissions: ClassVar = [
            ("see_payloads", "Can view job arguments and error messages"),
            ("steer_queues", "Can pause, resume, reclaim, and set shares and limits"),
            ("requeue_jobs", "Can requeue, copy and discard failed jobs"),
            ("enqueue_jobs", "Can enqueue jobs over HTTP"),
            ("purge_queues", "Can cancel and purge waiting jobs"),
        ]

    def __str__(self) -> str:
        return str(self.queue)


class Partition(models.Model):
    """One tenant's settings, virtual time and eligibility in one queue."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    share = models.FloatField(null=True, blank=True, help_text="Set by an operator.")
    declared_share = models.FloatField(default=1.0, help_text="The share from the SHARES setting.")
    in_flight_limit = models.IntegerField(null=True, blank=True)
    paused = models.BooleanField(default=False)
    period = models.BigIntegerField(default=0, help_text="The busy period of the virtual time.")
    virtual_time = models.FloatField(default=0.0)
    leased_tag = models.FloatField(default=0.0, help_text="Largest start tag leased.")
    eligible = models.BooleanField(default=False, help_text="Whether a job can be leased.")
    at_limit = models.BooleanField(default=False)
    head_id = KeyField(max_length=values.MAX_ID_LENGTH, default="", blank=True)
    head_precedence = models.SmallIntegerField(default=0)
    rate = KeyField(max_length=MAX_RATE_LENGTH, null=True, blank=True)
    declared_rate = KeyField(
        max_length=MAX_RATE_LENGTH, null=True, blank=True, help_text="From PARTITION_RATE."
    )
    declared_limit = models.IntegerField(null=True, blank=True, help_text="From PARTITION_LIMIT.")
    empty_at = InstantField(null=True, blank=True, help_text="The rate's token bucket.")
    throttled_until = InstantField(null=True, blank=True)
    blocked_until = InstantField(null=True, blank=True, help_text="When to check its rate again.")

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "partition_key"], name="vtrr_partition_key"),
        ]
        indexes: ClassVar = [
            models.Index(
                fields=["queue", "eligible", "virtual_time", "head_id"], name="vtrr_partition_next"
            ),
            models.Index(fields=["queue", "period", "leased_tag"], name="vtrr_partition_tag"),
            models.Index(fields=["queue", "blocked_until"], name="vtrr_partition_blocked"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.partition_key or '(none)'}"


class RateBucket(models.Model):
    """The token bucket of a queue's ``RATE``, on either engine. Several queues can share one."""

    name = KeyField(max_length=len("queue:") + values.MAX_QUEUE_NAME_LENGTH, primary_key=True)
    state = ExactTextField(help_text="JSON.")

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.name)


class RuntimeAverage(models.Model):
    """Running average of a task's run time for one partition (``COST="runtime"``)."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    seconds = models.FloatField()

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(
                fields=["queue", "partition_key", "task_name"], name="vtrr_average_key"
            ),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.partition_key} {self.task_name} {self.seconds:.3f} s"


class JobFields(models.Model):
    """The fields shared by live and finished jobs."""

    seq = models.BigAutoField(primary_key=True)
    id = KeyField(max_length=values.MAX_ID_LENGTH)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    payload = ExactTextField()
    weight = models.IntegerField(default=1)
    delivery_count = models.IntegerField(default=0)
    timeouts = models.IntegerField(default=0)
    msg_id = KeyField(max_length=values.MAX_MSG_ID_LENGTH, null=True, blank=True)
    parent_id = KeyField(max_length=values.MAX_ID_LENGTH, null=True, blank=True)

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return f"{self.task_name} {self.id}"


class Job(JobFields):
    """A live job: scheduled, ready or leased.

    ``scheduled_at`` is when a scheduled job is due, or when a ready job joined the backlog.
    ``precedence`` is the negated priority, because MariaDB before 10.8 has no descending indexes.
    A ready job's ``lease_expires_at`` is ``NOT_ACTIVATED`` until a worker has seen it, if it was
    enqueued by itself.
    """

    state = models.SmallIntegerField(
        choices=[(s.value, s.name.lower()) for s in (State.SCHEDULED, State.READY, State.LEASED)]
    )
    precedence = models.SmallIntegerField(default=0)
    scheduled_at = InstantField()
    created_at = InstantField()
    claimed_by = KeyField(max_length=values.MAX_WORKER_ID_LENGTH, null=True, blank=True)
    claimed_at = InstantField(null=True, blank=True)
    lease_expires_at = InstantField(null=True, blank=True)
    token = KeyField(max_length=64, null=True, blank=True)
    charged = models.FloatField(default=0.0, help_text="Seconds charged to the tenant so far.")
    attempts = ExactTextField(null=True, blank=True, help_text="The log of earlier attempts.")
    stopping_token = KeyField(
        max_length=64, null=True, blank=True, help_text="A lease whose worker was shutting down."
    )
    grace_until = InstantField(null=True, blank=True, help_text="The last grace period's end.")

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_job_id"),
            models.UniqueConstraint(fields=["queue", "msg_id"], name="vtrr_job_msg_id"),
        ]
        indexes: ClassVar = [
            models.Index(
                fields=["queue", "state", "partition_key", "precedence", "scheduled_at", "seq"],
                name="vtrr_job_line",
            ),
            models.Index(fields=["queue", "state", "scheduled_at"], name="vtrr_job_due"),
            models.Index(fields=["queue", "lease_expires_at"], name="vtrr_job_lease"),
        ]


class EndedJobFields(JobFields):
    """The fields shared by completed and failed jobs."""

    priority = models.SmallIntegerField(default=0)
    worker_id = KeyField(max_length=values.MAX_WORKER_ID_LENGTH, blank=True)
    created_at = models.DateTimeField()
    ready_at = models.DateTimeField(help_text="When the job last became ready.")
    claimed_at = models.DateTimeField(null=True, blank=True)
    runtime = models.FloatField(null=True, blank=True, help_text="Seconds.")

    class Meta:
        abstract = True


class CompletedJob(EndedJobFields):
    """A job that finished successfully, on either engine."""

    completed_at = models.DateTimeField(gettext_lazy("completion date"))

    class Meta:
        verbose_name = gettext_lazy("completed job")
        verbose_name_plural = gettext_lazy("completed jobs")
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_completed_id"),
        ]
        indexes: ClassVar = [
            models.Index(fields=["queue", "completed_at"], name="vtrr_completed_at"),
            models.Index(fields=["queue", "partition_key"], name="vtrr_completed_partition"),
            models.Index(fields=["queue", "parent_id"], name="vtrr_completed_parent"),
            models.Index(fields=["queue", "msg_id"], name="vtrr_completed_msg_id"),
        ]


class JobResult(EndedJobFields):
    """A completed job with its return value. ``RESULT_TTL`` decides how long it is kept."""

    completed_at = models.DateTimeField()
    result = ExactTextField(help_text="The return value, as JSON.")
    attempts = ExactTextField(null=True, blank=True, help_text="The log of earlier attempts.")

    class Meta:
        default_permissions = ()
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_result_id"),
        ]
        indexes: ClassVar = [models.Index(fields=["queue", "completed_at"], name="vtrr_result_at")]


class FailedJob(EndedJobFields):
    """A job that failed permanently. It runs again only if it is requeued."""

    failed_at = models.DateTimeField(gettext_lazy("failure date"))
    reason = ExactTextField(blank=True)
    error_class = KeyField(max_length=255, blank=True)
    traceback = ExactTextField(blank=True)
    attempts = ExactTextField(null=True, blank=True, help_text="The log of earlier attempts.")

    class Meta:
        verbose_name = gettext_lazy("failed job")
        verbose_name_plural = gettext_lazy("failed jobs")
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_failed_id"),
        ]
        indexes: ClassVar = [
            models.Index(fields=["queue", "failed_at"], name="vtrr_failed_at"),
            models.Index(fields=["queue", "partition_key"], name="vtrr_failed_partition"),
            models.Index(fields=["queue", "parent_id"], name="vtrr_failed_parent"),
            models.Index(fields=["queue", "msg_id"], name="vtrr_failed_msg_id"),
        ]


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


class Nonce(models.Model):
    """The nonce of a signed HTTP request, stored to prevent replays."""

    nonce = KeyField(max_length=NONCE_LENGTH, primary_key=True)
    seen_at = InstantField()

    class Meta:
        indexes: ClassVar = [models.Index(fields=["seen_at"], name="vtrr_nonce_seen_at")]

    def __str__(self) -> str:
        return str(self.nonce)


class ImportedJob(models.Model):
    """Records that a liteworks job was imported, so that it is never imported twice.

    ``mark`` distinguishes jobs with the same id from different files. It is empty if unknown.
    """

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    job_id = KeyField(max_length=values.MAX_ID_LENGTH)
    mark = models.CharField(max_length=32, default="")
    imported_at = InstantField()

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "job_id"], name="vtrr_imported_id"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.job_id}"


# Names and fragments for raw SQL.
JOB = Job._meta.db_table
PARTITION = Partition._meta.db_table
QUEUE = QueueState._meta.db_table
COMPLETED = CompletedJob._meta.db_table
FAILED = FailedJob._meta.db_table
RESULT = JobResult._meta.db_table
AVERAGE = RuntimeAverage._meta.db_table
BUCKET = RateBucket._meta.db_table

SCHEDULED, READY, LEASED = State.SCHEDULED.value, State.READY.value, State.LEASED.value

NOT_ACTIVATED = 0
"""Marks a new job whose partition may be inactive. Each lease already reads this column's index."""

JOB_ORDER = "precedence, scheduled_at, seq"
"""The order within a partition: by priority, then first in, first out."""

CLEAR_LEASE = (
    "token = NULL, claimed_by = NULL, claimed_at = NULL, lease_expires_at = NULL, charged = 0.0"
)
