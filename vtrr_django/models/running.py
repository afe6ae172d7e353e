"""The progress and steps of running jobs, requests to stop them, and the ids of merged jobs."""

from __future__ import annotations

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.models.stores import store_field


class RunningJobFields(models.Model):
    """The fields that identify a job. See ``domain.job.progress``."""

    seq = models.BigAutoField(primary_key=True)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    id = KeyField(max_length=values.MAX_ID_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    enqueued_at = InstantField()
    updated_at = InstantField()
    store = store_field()

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return f"{self.queue}: {self.id}"


class JobProgress(RunningJobFields):
    """What a job last passed to ``progress()``."""

    done = models.FloatField()
    total = models.FloatField(null=True)
    text = ExactTextField()

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "id"], name="vtrr_progress_id")]
        indexes = [models.Index(fields=["updated_at"], name="vtrr_progress_at")]


class StopRequest(RunningJobFields):
    """A request to stop a running job. Workers poll this table."""

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "id"], name="vtrr_stop_id")]


class MergedJob(RunningJobFields):
    """Maps the id of a unique job to the identical job that it was merged into."""

    merged_into = KeyField(max_length=values.MAX_ID_LENGTH)

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "id"], name="vtrr_merged_id")]
        indexes = [models.Index(fields=["queue", "merged_into"], name="vtrr_merged_into")]


class JobStep(RunningJobFields):
    """A finished step or a loop's position. ``steps.records`` describes the format."""

    name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    state = ExactTextField()

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "id", "name"], name="vtrr_step_id")]


class YieldClaim(RunningJobFields):
    """A waiting job that a running job yields its slot to, so that no other job yields for it."""

    tag = models.FloatField(help_text="The virtual time of the waiting job's tenant.")

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "id"], name="vtrr_claim_id")]
