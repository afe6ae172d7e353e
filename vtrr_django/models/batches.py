"""The tables of batches, for both engines."""

from __future__ import annotations

from datetime import UTC, datetime
from typing import ClassVar

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.job.batch_status import BATCH_ID_LENGTH, MAX_NAME_LENGTH
from vtrr_django.models.stores import store_field

PENDING, COMPLETED, FAILED, CANCELLED = range(4)

REOPENED = datetime(9000, 1, 1, tzinfo=UTC)
"""The ``finished_at`` of a batch that a requeued member has reopened.

With NULL, the end of its first callback would finish it again, and so would a worker of 0.6.0.
"""

IS_OPEN = models.Q(finished_at=None) | models.Q(finished_at=REOPENED)

BEING_DELETED = 0
"""The ``run`` of a batch that must not reopen, because its members are being deleted."""


class Batch(models.Model):
    """A group of jobs. Its counts are computed from its ``BatchMember`` rows."""

    id = KeyField(max_length=BATCH_ID_LENGTH, primary_key=True)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    name = KeyField(max_length=MAX_NAME_LENGTH, null=True)
    callback = KeyField(max_length=values.MAX_TASK_NAME_LENGTH, null=True)
    callback_job = ExactTextField(null=True, help_text="Its queue and its options, as JSON.")
    created_at = InstantField()
    cancel_requested_at = InstantField(null=True)
    finished_at = InstantField(null=True)
    store = store_field()  # Where the callback was enqueued.
    run = models.IntegerField(null=True, help_text="NULL means 1.")

    class Meta:
        default_permissions = ()
        indexes: ClassVar = [
            models.Index(fields=["queue", "finished_at"], name="vtrr_batch_finished"),
            models.Index(fields=["queue", "partition_key", "id"], name="vtrr_batch_partition"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.id}"


class BatchMember(models.Model):
    """The state of one job of a batch. It outlives the job's history."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    job_id = KeyField(max_length=values.MAX_ID_LENGTH)
    batch = KeyField(max_length=BATCH_ID_LENGTH)
    state = models.SmallIntegerField(default=PENDING)
    store = store_field()
    same_tenant = models.BooleanField(null=True, help_text="Whether it has the batch's tenant.")
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH, null=True)

    class Meta:
        default_permissions = ()
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "job_id", "batch"], name="vtrr_member_job"),
        ]
        indexes: ClassVar = [
            models.Index(fields=["batch", "state", "job_id"], name="vtrr_member_state"),
        ]

    def __str__(self) -> str:
        return f"{self.batch}: {self.job_id}"


class BatchAddition(models.Model):
    """Members that a job has added with ``extend_batch()``, so that it doesn't add them again."""

    batch = KeyField(max_length=BATCH_ID_LENGTH)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    job_id = KeyField(max_length=values.MAX_ID_LENGTH)
    calls = ExactTextField(help_text="A hash of each call and the id that it returned, as JSON.")

    class Meta:
        default_permissions = ()
        indexes: ClassVar = [models.Index(fields=["batch", "job_id"], name="vtrr_addition_job")]

    def __str__(self) -> str:
        return f"{self.batch}: {self.job_id}"


class BatchHold(models.Model):
    """Keeps a batch from ending while a requeue may still reach more of its failed members."""

    batch = KeyField(max_length=BATCH_ID_LENGTH)
    token = KeyField(max_length=32, help_text="Identifies the requeue.")
    until = InstantField()

    class Meta:
        default_permissions = ()
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["batch", "token"], name="vtrr_hold_batch"),
        ]
        indexes: ClassVar = [models.Index(fields=["token", "until"], name="vtrr_hold_token")]

    def __str__(self) -> str:
        return f"{self.batch}: {self.token}"


BATCH, MEMBER = Batch._meta.db_table, BatchMember._meta.db_table
