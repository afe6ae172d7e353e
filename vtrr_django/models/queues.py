"""Queues, their tenants and their rates. Change these rows only through a ``Queue``."""

from __future__ import annotations

from typing import ClassVar

from django.db import models
from django.utils.translation import gettext_lazy

from vtrr_django.db.fields import ExactTextField, InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.settings.rates import MAX_RATE_LENGTH


class QueueState(models.Model):
    """A queue's pauses, throttle and current busy period."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH, primary_key=True)
    paused = models.BooleanField(default=False)
    period = models.BigIntegerField(
        default=1, help_text="The current busy period. A new period resets all virtual times."
    )
    throttled_until = InstantField(null=True, blank=True)
    task_pauses = ExactTextField(null=True, blank=True, help_text="JSON.")

    class Meta:
        verbose_name = gettext_lazy("queue")
        verbose_name_plural = gettext_lazy("queues")
        permissions: ClassVar = [
            ("see_payloads", "Can view job arguments and error messages"),
            ("steer_queues", "Can pause, resume, reclaim, and set shares and limits"),
            ("requeue_jobs", "Can requeue, copy and discard failed jobs"),
            ("enqueue_jobs", "Can enqueue jobs over HTTP"),
            ("purge_queues", "Can cancel and purge waiting jobs"),
        ]

    def __str__(self) -> str:
        return str(self.queue)


class Partition(models.Model):
    """One tenant's settings, virtual time and eligibility in one queue."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    partition_key = KeyField(max_length=values.MAX_PARTITION_KEY_LENGTH, blank=True)
    share = models.FloatField(null=True, blank=True, help_text="Set by an operator.")
    declared_share = models.FloatField(default=1.0, help_text="The share from the SHARES setting.")
    in_flight_limit = models.IntegerField(null=True, blank=True)
    paused = models.BooleanField(default=False)
    period = models.BigIntegerField(default=0, help_text="The busy period of the virtual time.")
    virtual_time = models.FloatField(default=0.0)
    leased_tag = models.FloatField(default=0.0, help_text="Largest start tag leased.")
    eligible = models.BooleanField(default=False, help_text="Whether a job can be leased.")
    at_limit = models.BooleanField(default=False)
    head_id = KeyField(max_length=values.MAX_ID_LENGTH, default="", blank=True)
    head_precedence = models.SmallIntegerField(default=0)
    rate = KeyField(max_length=MAX_RATE_LENGTH, null=True, blank=True)
    declared_rate = KeyField(
        max_length=MAX_RATE_LENGTH, null=True, blank=True, help_text="From PARTITION_RATE."
    )
    declared_limit = models.IntegerField(null=True, blank=True, help_text="From PARTITION_LIMIT.")
    empty_at = InstantField(null=True, blank=True, help_text="The rate's token bucket.")
    throttled_until = InstantField(null=True, blank=True)
    blocked_until = InstantField(null=True, blank=True, help_text="When to check its rate again.")
    quick = models.BooleanField(
        null=True, blank=True, help_text="Whether the last job that was charged was short."
    )
    held_slots = models.IntegerField(
        null=True, blank=True, db_default=0, help_text="Its busy worker slots, when last saved."
    )
    slots_per_share = models.FloatField(null=True, blank=True, db_default=0.0)

    class Meta:
        constraints: ClassVar = [
            models.UniqueConstraint(fields=["queue", "partition_key"], name="vtrr_partition_key"),
        ]
        indexes: ClassVar = [
            models.Index(
                fields=["queue", "eligible", "virtual_time", "head_id"], name="vtrr_partition_next"
            ),
            models.Index(fields=["queue", "period", "leased_tag"], name="vtrr_partition_tag"),
            models.Index(fields=["queue", "blocked_until"], name="vtrr_partition_blocked"),
            models.Index(
                fields=["queue", "eligible", "slots_per_share", "virtual_time", "head_id"],
                name="vtrr_partition_load",
            ),
        ]

    def __str__(self) -> str:
        return f"{self.queue}: {self.partition_key or '(none)'}"


class RateBucket(models.Model):
    """The token bucket of a queue's ``RATE``, on either engine. Several queues can share one."""

    name = KeyField(max_length=len("queue:") + values.MAX_QUEUE_NAME_LENGTH, primary_key=True)
    state = ExactTextField(help_text="JSON.")

    class Meta:
        default_permissions = ()

    def __str__(self) -> str:
        return str(self.name)
