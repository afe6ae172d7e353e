"""Apply ``HISTORY_TTL``: delete old finished jobs, and the other rows that may repeat their data.

Each step finds its own work by age, so a call that was interrupted is completed by the next one.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from datetime import datetime, timedelta
from typing import Final, NamedTuple

from django.db.models import CharField, F, Model, Value

from vtrr_django.db.deleting import read_chunks
from vtrr_django.db.store import Store
from vtrr_django.domain.job.progress import UNKNOWN_TIME
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.archiving import archive_all
from vtrr_django.engines.shared.find import find_finished
from vtrr_django.engines.shared.retention import Pruner
from vtrr_django.models import FailedAttempt, JobProgress, JobStep
from vtrr_django.models.tables import COMPLETED, FAILED, RESULT
from vtrr_django.queues.batches.finishing import Batches
from vtrr_django.queues.enqueuing.base import BaseQueue

_HISTORY_CHUNK: Final = 1000

_ROUNDING: Final = timedelta(milliseconds=1)
"""Rows that were loaded from an old dump have lost their microseconds."""


class _Details(NamedTuple):
    """A table with details of jobs, and the names of its columns.

    ``written`` is when a row last changed. ``since`` is never before its job was first enqueued.
    """

    model: type[Model]
    job_id: str
    written: str
    since: str
    store: F | Value


_DETAILS: Final = (
    _Details(FailedAttempt, "job_id", "at", "at", Value(None, CharField())),
    _Details(JobProgress, "id", "updated_at", "enqueued_at", F("store")),
    _Details(JobStep, "id", "updated_at", "enqueued_at", F("store")),
)


class _Row(NamedTuple):
    pk: int
    job_id: str
    since: datetime
    store: str | None


def expire_history(queue: BaseQueue) -> Iterator[Mapping[str, int]]:
    """Apply ``HISTORY_TTL``, if it is set. Yield each chunk's "completed" and "failed" jobs."""
    if (ttl := queue.config.history_ttl) is not None:
        yield from _Expiry(queue, ttl).run()


class _Expiry:
    """Deletes what remains of a queue's jobs that finished more than ``seconds`` ago."""

    def __init__(self, queue: BaseQueue, seconds: float) -> None:
        self._queue = queue
        self._engine = queue.engine
        self._store = Store(queue.config.database)
        self._store.lock_for_writing()
        self._cutoff = self._store.now() - round(seconds * SECOND)

    def run(self) -> Iterator[Mapping[str, int]]:
        yield from ({} for _ in archive_all(self._engine))
        yield from ({} for _ in self._delete_jobs(RESULT, "vtrr_result", "completed_at"))
        for count in self._delete_jobs(COMPLETED, "vtrr_completed", "completed_at"):
            yield {"completed": count}
        for count in self._delete_jobs(FAILED, "vtrr_failed", "failed_at"):
            yield {"failed": count}
        for details in _DETAILS:
            yield from ({} for _ in self._delete_details(details))
        yield from ({} for _ in Batches(self._queue).drop_arguments(self._cutoff))

    def _archive_all(self) -> bool:
        """Move the finished jobs from Redis to the history. Return False if they may remain."""
        waiting = self._engine.transaction_alias is None and self._engine.depth().outbox
        return not waiting or self._engine.archive(waiting) > 0

    def _delete_jobs(self, table: str, index_prefix: str, ended_at: str) -> Iterator[int]:
        pruner = Pruner(self._store, self._queue.name, table, index_prefix, ended_at)
        return pruner.prune(self._cutoff, seconds=0, keep=0, per_tenant=0, chunk=_HISTORY_CHUNK)

    def _delete_details(self, details: _Details) -> Iterator[None]:
        """Delete the old rows that belong to no live job, and to no job in the history."""
        model, store = details.model, self._store
        old = model._default_manager.using(store.alias).filter(
            queue=self._queue.name, **{f"{details.written}__lt": self._cutoff}
        )
        for chunk in read_chunks(store, old, details.job_id, details.since, details.store):
            if pks := [row.pk for row in self._orphans(list(map(_Row._make, chunk)))]:
                # A new job with the same id may have overwritten a row since it was read.
                store.with_retries(old.filter(pk__in=pks).delete)
            yield

    def _orphans(self, rows: Collection[_Row]) -> list[_Row]:
        """Return the rows whose jobs are gone. The checks follow a job that ends or is requeued."""
        rows = self._not_live(rows)
        if not rows or not self._archive_all():
            return []
        first_enqueued = self._first_enqueued({row.job_id for row in rows})
        return self._not_live(
            [
                row
                for row in rows
                if row.job_id not in first_enqueued
                or row.since + _ROUNDING < first_enqueued[row.job_id]  # The id was used again.
            ]
        )

    def _not_live(self, rows: Collection[_Row]) -> list[_Row]:
        """Return the rows whose jobs are not waiting or running in any store."""
        live = self._engine.live_ids(list({row.job_id for row in rows}))
        missing = {(row.job_id, row.store) for row in rows if row.job_id not in live}
        missing -= other_stores.elsewhere(self._engine, missing, unless=other_stores.is_drained)
        return [row for row in rows if (row.job_id, row.store) in missing]

    def _first_enqueued(self, ids: Collection[str]) -> dict[str, datetime]:
        """Return when these finished jobs were enqueued. A resumable job's requeue is ignored."""
        times: dict[str, datetime] = {}
        for table in (COMPLETED, RESULT, FAILED):
            for job in find_finished(self._store, table, self._queue.name, ids):
                began = load_options(job.payload).get(STEPS_OPTION)
                at = datetime.fromisoformat(began) if began else job.enqueued_at or UNKNOWN_TIME
                times[job.id] = min(at, times.get(job.id, at))
        return times
