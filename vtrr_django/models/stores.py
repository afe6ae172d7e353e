"""Which store a queue's jobs are in. ``engines.shared.other_stores`` has the rules."""

from __future__ import annotations

from django.db import models

from vtrr_django.db.fields import InstantField, KeyField
from vtrr_django.domain import values
from vtrr_django.domain.job.stores import MAX_STORE_ID_LENGTH


def store_field() -> KeyField:
    """Return a field for the ``Engine.store_id`` of a row's job. Older releases leave it null."""
    return KeyField(max_length=MAX_STORE_ID_LENGTH, null=True)


class StoreSighting(models.Model):
    """A Redis database that a queue has used, for processes that cannot reach it."""

    queue = KeyField(max_length=values.MAX_QUEUE_NAME_LENGTH)
    store = KeyField(max_length=MAX_STORE_ID_LENGTH)
    aliases = models.JSONField(help_text="All known addresses of the same store.")
    inventory = models.JSONField(null=True, help_text="Null until maintenance has run there.")
    seen_at = InstantField()
    # engines.shared.losses has the rules for these.
    jobs = models.BigIntegerField(null=True)
    counted_at = InstantField(null=True)
    lost_jobs = models.BigIntegerField(null=True)
    lost_after = InstantField(null=True)
    lost_at = InstantField(null=True)

    class Meta:
        default_permissions = ()
        constraints = [models.UniqueConstraint(fields=["queue", "store"], name="vtrr_store_id")]

    def __str__(self) -> str:
        return f"{self.queue}: {self.store}"
