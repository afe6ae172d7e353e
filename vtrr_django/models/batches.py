"""The tables of batches, for both engines."""

from __future__ import annotations

from typing import ClassVar

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.job.batch_status import BATCH_ID_LENGTH, MAX_NAME_LENGTH
from vtrr_django.models.stores import store_field

PENDING, COMPLETED, FAILED, CANCELLED = range(4)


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


BATCH, MEMBER = Batch._meta.db_table, BatchMember._meta.db_table
