"""The jobs that hold a lock or wait for one."""

from __future__ import annotations

from django.db import models

from vtrr_django.db.fields import InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.models.stores import store_field


class LockRequest(models.Model):
    """One job's request for a lock. ``domain.job.locks`` has the rules.

    A lock has no row of its own, which enqueues would have to wait for. Instead, each holder has a
    numbered ``permit``, whose unique index enforces the limit. That is a single column, because
    InnoDB's check for duplicates also locks the next key, which must not be an uncommitted request.

    A job's id is not unique here, because it can be used again before its old request is deleted.
    A request that was restored after Redis lost writes has a negative ``due_at``, to come first.
    """

    seq = models.BigAutoField(primary_key=True)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    id = KeyField(max_length=values.MAX_ID_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    digest = KeyField(max_length=32, help_text="A hash of the tenant and the lock's name.")
    lock_limit = models.SmallIntegerField()
    ordered = models.BooleanField()
    stage = models.SmallIntegerField()
    permit = KeyField(max_length=40, null=True, help_text="The digest, a slash and a number.")
    token = KeyField(max_length=64, blank=True, help_text="The last lease that started the job.")
    due_at = InstantField(help_text="When a delayed job is due. It is 0 for the others.")
    changed_at = InstantField(help_text="When the request was made or granted.")
    store = store_field()
    priority = models.SmallIntegerField(null=True, help_text="The job's own, or a lent one.")

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["permit"], name="vtrr_lock_permit")]
        indexes = [
            models.Index(fields=["digest", "stage", "due_at", "seq"], name="vtrr_lock_order"),
            models.Index(fields=["queue", "id"], name="vtrr_lock_job"),
            models.Index(fields=["queue", "stage", "digest"], name="vtrr_lock_stage"),
            models.Index(fields=["digest", "stage", "priority"], name="vtrr_lock_priority"),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.id}"
