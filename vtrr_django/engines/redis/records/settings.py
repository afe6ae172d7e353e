"""Copy operators' pauses, shares and limits from Redis to the database, and back after a loss."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from django.db.models import QuerySet

from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.settings.rates import stored_rate
from vtrr_django.engines.redis import inspect
from vtrr_django.engines.redis.codec import text
from vtrr_django.engines.redis.commands import Commands
from vtrr_django.engines.redis.rates import encode_rate
from vtrr_django.engines.redis.records.leases import saved_until
from vtrr_django.models import QueueRecord, TenantRecord

_CHUNK: Final = 250


class SavedSettings:
    """The database's copy of one Redis queue's settings."""

    def __init__(self, commands: Commands, store: Store) -> None:
        self._commands, self._store = commands, store

    def _rows(self, record: QueueRecord) -> QuerySet[TenantRecord]:
        rows = TenantRecord.objects.using(self._store.alias)
        return rows.filter(queue=record.queue, key=record.key)

    def save_queue(self, record: QueueRecord) -> None:
        """Save the queue's own settings. The caller must have locked the record."""
        state = self._commands.keys["state"]
        paused, tasks = self._commands.call("HMGET", state, "paused", "task_pauses")
        own = QueueRecord.objects.using(self._store.alias).filter(pk=record.pk)
        own.update(paused=paused is not None, task_pauses=text(tasks or b""))

    def save_tenants(self, record: QueueRecord, only: str | None = None) -> None:
        """Save the settings of ``only`` one tenant, or of all. The record must be locked."""
        rows = self._rows(record) if only is None else self._rows(record).filter(partition_key=only)
        saved = dict(rows.values_list("partition_key", "settings"))
        current = inspect.operator_settings(self._commands, only)
        for keys in chunked([key for key in saved if saved[key] != current.get(key)], _CHUNK):
            rows.filter(partition_key__in=keys).delete()
        rows.bulk_create(
            TenantRecord(queue=record.queue, key=record.key, partition_key=key, settings=settings)
            for key, settings in current.items()
            if settings != saved.get(key)
        )

    def save_all(self, record: QueueRecord) -> None:
        self.save_queue(record)
        self.save_tenants(record)

    def restore(self, record: QueueRecord, rebuild: str) -> None:
        """Do the first stage of a rebuild. Several processes can do so at once."""
        rows = self._rows(record).values_list("partition_key", "settings")
        tenants = self._store.with_retries(lambda: list(rows.all()))
        for chunk in list(chunked(tenants, _CHUNK)) or [[]]:
            values = (value for tenant in chunk for value in _encode(*tenant))
            queue = int(record.paused), record.task_pauses, saved_until(record)
            self._commands.run("restore_settings", rebuild, *queue, *values)
        self._commands.run("next_stage", rebuild, "settings", "history")


def _encode(key: str, settings: Mapping[str, Any]) -> tuple[object, ...]:
    share = f"{settings['share']:.17g}" if "share" in settings else "-"
    rate = encode_rate(stored_rate(settings.get("rate")))
    return key, share, settings.get("limit", "-"), int("paused" in settings), rate
