"""The app's models. Those that the SQL engine manages are defined beside it."""

from django.db import models

from vtrr_django.domain import values
from vtrr_django.engines.sql.batch_models import Batch, BatchMember
from vtrr_django.engines.sql.fields import ExactTextField, InstantField, KeyField
from vtrr_django.engines.sql.models import (
    CompletedJob,
    FailedAttempt,
    FailedJob,
    ImportedJob,
    Job,
    JobResult,
    Nonce,
    Partition,
    PartitionSample,
    QueueSample,
    QueueState,
    QueueTotals,
    RateBucket,
    RuntimeAverage,
    WorkerSighting,
)

__all__ = [
    "Batch",
    "BatchMember",
    "BulkAction",
    "CompletedJob",
    "FailedAttempt",
    "FailedJob",
    "ImportedJob",
    "Job",
    "JobProgress",
    "JobResult",
    "Nonce",
    "Partition",
    "PartitionSample",
    "QueueSample",
    "QueueState",
    "QueueTotals",
    "RateBucket",
    "RuntimeAverage",
    "ScheduleState",
    "StopRequest",
    "TaskSample",
    "TaskTotals",
    "WorkerSighting",
]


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
    """A task's activity during the five minutes that began ``at``."""

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["queue", "at", "task_name"], name="vtrr_task_sample_at")
        ]


class TaskTotals(TaskFields):
    """A task's cumulative counters, which last changed ``at``."""

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["queue", "task_name"], name="vtrr_task_name")
        ]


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
    position = KeyField(max_length=32, default="")  # The hash of its last tenant so far.
    claimed_until = InstantField(null=True)

    error_class = KeyField(max_length=255, default="")
    reason = ExactTextField(default="")
    retry_at = InstantField(null=True)

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "name"], name="vtrr_schedule_name")]

    def __str__(self) -> str:
        return f"{self.queue}: {self.name}"


class RunningJobFields(models.Model):
    """The fields that identify a job. See ``domain.progress``."""

    seq = models.BigAutoField(primary_key=True)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    id = KeyField(max_length=values.MAX_ID_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    enqueued_at = InstantField()
    updated_at = InstantField()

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


class BulkAction(models.Model):
    """The progress of an admin action on many failed jobs.

    Users and log entries are not foreign keys, because their apps may be in another database or
    not installed.
    """

    RUNNING, DONE, STOPPED = "running", "done", "stopped"

    key = KeyField(max_length=32, primary_key=True)
    action = models.CharField(max_length=16)
    user = models.TextField()
    selection = models.JSONField()
    description = models.TextField()
    list_query = models.TextField()  # The query string of the list to return to.
    selected = models.JSONField()  # The number of confirmed jobs, by queue.
    excluded = models.JSONField()  # The same for queues that were not configured at the time.
    last_seq = models.BigIntegerField()  # Jobs that fail later are not included.
    log_entry = models.BigIntegerField(db_index=True)
    queue_log_entries = models.JSONField(default=dict)

    state = models.CharField(max_length=16, default=RUNNING)
    cursor = models.BigIntegerField(default=0)  # The last FailedJob.seq that was processed.
    visited = models.BigIntegerField(default=0)
    done = models.JSONField(default=dict)  # By queue.
    skipped = models.JSONField(default=dict)  # By queue.
    errors = models.BigIntegerField(default=0)  # Jobs that were invalid or stayed locked.
    locked_by = models.CharField(max_length=16, default="")
    updated_at = InstantField()

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return f"{self.action}: {self.description}"

    @property
    def running(self) -> bool:
        return self.state == self.RUNNING

    @property
    def total(self) -> int:
        return int(sum(self.selected.values()))

    @property
    def total_done(self) -> int:
        return int(sum(self.done.values()))
