"""Keep a copy of the leases in the database while Redis keeps losing data.

A roll call after every loss would let no job start on a site that often clears its cache. From the
second loss, every lease is therefore saved, and later rebuilds restore them instead of waiting.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import partial
from typing import Final

from django.db.models import QuerySet

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.models import LeaseRecord, QueueRecord

_SERIES: Final = 120 * SECOND
"""A loss within this time of the previous one makes processes save their leases for as long."""

_UNKNOWN_SERVER: Final = "-"


def saved_until(record: QueueRecord) -> int:
    """Return the microseconds until which leases must be saved, or 0."""
    return record.lost_at + _SERIES if record.leases_since else 0


class SavedLeases:
    """The database's copy of one Redis queue's leases. Times are Redis's, in microseconds."""

    def __init__(self, queue: str, store: Store) -> None:
        self._queue, self._store = queue, store

    @property
    def _rows(self) -> QuerySet[LeaseRecord]:
        return LeaseRecord.objects.using(self._store.alias).filter(queue=self._queue)

    def _unchanged(self, record: QueueRecord) -> QuerySet[QueueRecord]:
        records = QueueRecord.objects.using(self._store.alias)
        return records.filter(pk=record.pk, lost_at=record.lost_at)

    def note_loss(self, record: QueueRecord, lost_at: int, server: str) -> None:
        """Record a loss, and decide whether leases are saved from now on."""
        # During a restart, workers could not reach Redis, so they saved no renewals.
        is_same_server = server == record.server != _UNKNOWN_SERVER
        is_repeated = is_same_server and lost_at < record.lost_at + _SERIES
        since = (record.leases_since or lost_at) if is_repeated else 0

        def write(cursor: Cursor) -> None:
            if self._unchanged(record).update(lost_at=lost_at, server=server, leases_since=since):
                (self._rows.filter(expires__lt=lost_at) if since else self._rows).delete()

        self._store.transact(write)

    def replace(self, old: Sequence[str], new: Mapping[str, str], expires: int) -> None:
        """Delete the leases with the ``old`` tokens, and save the ``new`` tokens' jobs."""

        def write(cursor: Cursor) -> None:
            for tokens in chunked(old, MAX_KEYS):
                self._rows.filter(token__in=tokens).delete()
            self._rows.bulk_create(
                LeaseRecord(queue=self._queue, token=token, job_id=job_id, expires=expires)
                for token, job_id in new.items()
            )

        self._store.transact(write, durable=False)

    def read(self, record: QueueRecord) -> list[tuple[str, str, int]]:
        """Return each lease's job, token and expiry, starting with the newest."""
        rows = self._rows.order_by("-pk").values_list("job_id", "token", "expires")
        return self._store.with_retries(partial(list, rows)) if record.leases_since else []

    def delete_if_outdated(self, record: QueueRecord) -> None:
        """Delete all leases if the losses have stopped. The caller must have locked the record."""
        is_over = record.leases_since and saved_until(record) < self._store.now()
        if is_over and self._unchanged(record).update(leases_since=0):
            self._rows.delete()
