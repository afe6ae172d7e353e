"""State that the admin, the HTTP API and the liteworks importer keep between calls."""

from __future__ import annotations

from typing import ClassVar

from django.db import models

from vtrr_django.db.fields import InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.http.signature import NONCE_LENGTH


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
    excluded = models.JSONField()  # Job counts of queues that were not configured.
    last_seq = models.BigIntegerField()  # Jobs that fail later are not included.
    log_entry = models.BigIntegerField(db_index=True)
    queue_log_entries = models.JSONField(default=dict)

    state = models.CharField(max_length=16, default=RUNNING)
    cursor = models.BigIntegerField(default=0)  # The last FailedJob.seq that was processed.
    visited = models.BigIntegerField(default=0)
    done = models.JSONField(default=dict)  # By queue.
    skipped = models.JSONField(default=dict)  # By queue.
    errors = models.BigIntegerField(default=0)  # Jobs that were invalid or stayed locked.
    without_callback = models.JSONField(null=True)  # Batches that can no longer call back.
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
