"""The database's record of a Redis queue, from which it is rebuilt if Redis loses data.

These tables are in the default database, so that an enqueue can join the caller's transaction.
"""

from __future__ import annotations

from django.db import models

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.job.stores import MAX_STORE_ID_LENGTH

UNCONFIRMED, CONFIRMED, REMOVED = range(3)
"""Whether maintenance has seen the job in Redis. A removed job must still be deleted there."""

NEW, LEFT, LOST = range(3)
"""Who sends a job: the process that enqueued it, or maintenance after a failure or a loss."""


class JobRecord(models.Model):
    """A job of a Redis queue, from its enqueue until the history has it or it is removed.

    The long columns come last, because SQLite reads through a column to reach the next.
    """

    seq = models.BigAutoField(primary_key=True)
    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    id = KeyField(max_length=values.MAX_ID_LENGTH)
    token = KeyField(max_length=32, help_text="Tells the jobs apart that have had this id.")
    slot = KeyField(max_length=32, blank=True, help_text="The token, if the id may be taken.")
    msg_id = KeyField(max_length=values.MAX_MSG_ID_LENGTH, null=True)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    task_name = KeyField(max_length=values.MAX_TASK_NAME_LENGTH)
    store = KeyField(max_length=MAX_STORE_ID_LENGTH, help_text="The address of its Redis.")
    stage = models.SmallIntegerField()
    sender = models.SmallIntegerField()
    size = models.IntegerField(help_text="The length of the payload.")
    created_at = InstantField()
    details = ExactTextField(help_text="The job's other fields, as JSON.")
    payload = ExactTextField()

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(fields=["queue", "id", "slot"], name="vtrr_record_id")
        ]
        indexes = [
            models.Index(fields=["queue", "msg_id"], name="vtrr_record_msg_id"),
            models.Index(
                fields=["queue", "stage", "partition_key", "seq"], name="vtrr_record_order"
            ),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.id}"


class QueueRecord(models.Model):
    """What the database expects of one Redis that holds a queue.

    Redis raises its ``stamp`` before the database confirms or deletes jobs or saves settings, so a
    lower stamp proves a loss. A higher ``epoch`` refuses such writes if they began before the loss
    was noticed. Times are those of Redis, in microseconds.
    """

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    key = KeyField(max_length=32, help_text="A random value that Redis has too.")
    addresses = models.JSONField()
    epoch = models.BigIntegerField()
    stamp = models.BigIntegerField()
    silence = models.FloatField(help_text="The seconds that a worker may take to report a job.")
    lost_at = models.BigIntegerField(default=0, help_text="When the last loss was noticed.")
    server = KeyField(max_length=40, default="", help_text="The run_id of Redis at that time.")
    leases_since = models.BigIntegerField(default=0, help_text="Since when leases are saved, or 0.")
    paused = models.BooleanField(default=False)
    task_pauses = ExactTextField(blank=True, default="")

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "key"], name="vtrr_record_queue")]

    def __str__(self) -> str:
        return f"{self.queue}: {self.key}"


class TenantRecord(models.Model):
    """What operators have set for a tenant in the Redis whose ``QueueRecord`` has this ``key``."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    key = KeyField(max_length=32)
    settings = models.JSONField()

    class Meta:
        default_permissions = ()
        constraints = [
            models.UniqueConstraint(
                fields=["queue", "partition_key", "key"], name="vtrr_record_tenant"
            )
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.partition_key}"


class LeaseRecord(models.Model):
    """A running job. These are only saved while its Redis keeps losing data."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    token = KeyField(max_length=64)
    job_id = KeyField(max_length=values.MAX_ID_LENGTH)
    expires = models.BigIntegerField()

    class Meta:
        default_permissions = ()
        indexes = [models.Index(fields=["queue", "token"], name="vtrr_record_lease")]

    def __str__(self) -> str:
        return f"{self.queue}: {self.job_id}"


class SiteRecord(models.Model):
    """This database's id, which its Redis queues remember, or a queue that has refused it."""

    name = KeyField(primary_key=True, max_length=32)
    value = KeyField(max_length=32, blank=True)

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.name)
