"""The app's models. Those that the SQL engine manages are defined beside it."""

from django.db import models

from vtrr_django.engines.sql.fields import InstantField, KeyField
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
    "BulkAction",
    "CompletedJob",
    "FailedAttempt",
    "FailedJob",
    "ImportedJob",
    "Job",
    "JobResult",
    "Nonce",
    "Partition",
    "PartitionSample",
    "QueueSample",
    "QueueState",
    "QueueTotals",
    "RateBucket",
    "RuntimeAverage",
    "WorkerSighting",
]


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
