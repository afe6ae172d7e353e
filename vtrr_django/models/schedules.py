"""The state of schedules."""

from __future__ import annotations

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values


class ScheduleState(models.Model):
    """The progress of a schedule. The schedule itself is declared in code."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    version = models.BigIntegerField(default=0)  # Each change increases it.
    timing = ExactTextField()
    zones = models.JSONField(null=True)  # The tenants' time zones in the last run.
    active_since = InstantField(null=True)  # Earlier due times are skipped. None means paused.
    requested_at = InstantField(null=True)  # An extra due time, for "Run now".
    handled_until = InstantField()
    last_run_at = InstantField(null=True)

    # A run in progress handles the due times up to run_until.
    run_until = InstantField(null=True)
    position = KeyField(max_length=32, default="")  # The hash of the last tenant handled.
    claimed_until = InstantField(null=True)

    error_class = KeyField(max_length=255, default="")
    reason = ExactTextField(default="")
    retry_at = InstantField(null=True)

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "name"], name="vtrr_schedule_name")]

    def __str__(self) -> str:
        return f"{self.queue}: {self.name}"
