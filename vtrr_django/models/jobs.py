"""Live jobs and the history. Change live jobs only through a ``Queue``."""

from __future__ import annotations

from typing import ClassVar

from django.db import models
from django.utils.translation import gettext_lazy

from vtrr_django.db.fields import ExactDateTimeField, ExactTextField, InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.job.states import State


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
    The ``lease_expires_at`` of a job enqueued alone is ``NOT_ACTIVATED`` until a worker sees it. If
    the queue counts slots, the slot's number is stored in the microseconds of ``claimed_at``, by
    subtraction. Jobs with the same ``claimed_at`` therefore share a worker slot.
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
    postponement = ExactTextField(null=True, blank=True, help_text="Why the job was last delayed.")

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_job_id"),
            # It can't be partial while workers name it in ON CONFLICT and INDEXED BY.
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
    created_at = ExactDateTimeField()
    ready_at = ExactDateTimeField(help_text="When the job last became ready.")
    claimed_at = ExactDateTimeField(null=True, blank=True)
    runtime = models.FloatField(null=True, blank=True, help_text="Seconds.")

    class Meta:
        abstract = True


class CompletedJob(EndedJobFields):
    """A job that finished successfully, on either engine."""

    completed_at = ExactDateTimeField(gettext_lazy("completion date"))

    class Meta:
        verbose_name = gettext_lazy("completed job")
        verbose_name_plural = gettext_lazy("completed jobs")
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_completed_id"),
        ]
        indexes: ClassVar = [
            models.Index(fields=["queue", "completed_at"], name="vtrr_completed_at"),
            models.Index(fields=["queue", "partition_key", "seq"], name="vtrr_completed_partition"),
            models.Index(fields=["queue", "parent_id"], name="vtrr_completed_parent"),
            models.Index(fields=["queue", "msg_id"], name="vtrr_completed_msg_id"),
        ]


class JobResult(EndedJobFields):
    """A completed job with its return value. ``RESULT_TTL`` decides how long it is kept."""

    completed_at = ExactDateTimeField()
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

    failed_at = ExactDateTimeField(gettext_lazy("failure date"))
    reason = ExactTextField(blank=True)
    error_class = KeyField(max_length=255, blank=True)
    traceback = ExactTextField(blank=True)
    attempts = ExactTextField(null=True, blank=True, help_text="The log of earlier attempts.")
    cancelled = models.BooleanField(null=True, help_text="Whether its batch was cancelled.")

    class Meta:
        verbose_name = gettext_lazy("failed job")
        verbose_name_plural = gettext_lazy("failed jobs")
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_failed_id"),
        ]
        indexes: ClassVar = [
            models.Index(fields=["queue", "failed_at"], name="vtrr_failed_at"),
            models.Index(fields=["queue", "partition_key", "seq"], name="vtrr_failed_partition"),
            models.Index(fields=["queue", "parent_id"], name="vtrr_failed_parent"),
            models.Index(fields=["queue", "msg_id"], name="vtrr_failed_msg_id"),
        ]


class JobKey(models.Model):
    """What recognizes a repeated ``id`` or ``msg_id`` after retention has deleted a job's history.

    ``digest`` is a hash of the arguments, or empty if the job's id was generated.
    """

    seq = models.BigAutoField(primary_key=True)
    id = KeyField(max_length=values.MAX_ID_LENGTH)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    msg_id = KeyField(max_length=values.MAX_MSG_ID_LENGTH, null=True, blank=True)
    digest = KeyField(max_length=32, blank=True)
    failed = models.BooleanField()
    ended_at = ExactDateTimeField()

    class Meta:
        default_permissions = ()
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "id"], name="vtrr_key_id"),
        ]
        indexes: ClassVar = [
            models.Index(fields=["queue", "msg_id"], name="vtrr_key_msg_id"),
            models.Index(fields=["queue", "ended_at"], name="vtrr_key_at"),
        ]

    def __str__(self) -> str:
        return f"{self.task_name} {self.id}"
