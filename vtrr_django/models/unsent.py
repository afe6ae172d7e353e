"""The unsent jobs of release 0.6.0. Maintenance turns them into job records."""

from __future__ import annotations

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values


class UnsentJob(models.Model):
    """A job that was accepted, and that Redis may not have yet."""

    seq = models.BigAutoField(primary_key=True)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    id = KeyField(
        max_length=values.MAX_ID_LENGTH, help_text="The id that the enqueue has returned."
    )
    job_id = KeyField(
        max_length=values.MAX_ID_LENGTH, help_text="The same, unless this repeats a unique job."
    )
    msg_id = KeyField(max_length=values.MAX_MSG_ID_LENGTH, null=True)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    payload = ExactTextField()
    details = ExactTextField(help_text="The job's other fields, as JSON.")
    created_at = InstantField()
    claim = KeyField(max_length=32, help_text="Identifies the rows that are sent together.")
    claimed_until = InstantField(null=True)

    class Meta:
        default_permissions = ()
        indexes = [
            models.Index(fields=["claim"], name="vtrr_unsent_claim"),
            models.Index(fields=["id"], name="vtrr_unsent_id"),
            models.Index(fields=["msg_id"], name="vtrr_unsent_msg_id"),
            models.Index(fields=["queue", "partition_key", "seq"], name="vtrr_unsent_order"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.id}"
