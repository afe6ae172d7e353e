"""Store jobs' progress, stop requests and merged ids in the database, for every engine.

A stop request is stored twice. A running job polls for its row, and a worker that leases the job
again finds the request in the payload, without a query.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import Any, Final

from django.db.models import QuerySet

from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import Cursor
from vtrr_django.db.deleting import CHUNK_SIZE, delete_rows, read_chunks, scan
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Conflict, Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo, NewJob
from vtrr_django.domain.job.forced_stop import ForcedStop, forced_stop_of
from vtrr_django.domain.job.merging import StoredJob, has_yielded
from vtrr_django.domain.job.progress import (
    LISTENERS,
    MAX_TEXT_LENGTH,
    STOP_OPTION,
    UNKNOWN_TIME,
    Progress,
    Report,
)
from vtrr_django.domain.job.states import State
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.domain.values import storable
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared import other_stores
from vtrr_django.models import JobProgress, JobStep, MergedJob, StopRequest, YieldClaim

_COLUMNS = ("queue", "id", "partition_key", "enqueued_at", "updated_at", "store")
_REQUESTS = Table(StopRequest._meta.db_table, _COLUMNS, overwrite=True)
_PROGRESS = Table(JobProgress._meta.db_table, (*_COLUMNS, "done", "total", "text"), overwrite=True)

_MERGED = Table(MergedJob._meta.db_table, (*_COLUMNS, "merged_into"), overwrite=True)

_KEPT: Final = {
    JobProgress: (timedelta(days=1), "id"),
    StopRequest: (timedelta(0), "id"),
    MergedJob: (timedelta(days=1), "merged_into"),
    YieldClaim: (timedelta(minutes=1), "id"),
}
"""For each model, the minimum age of a row to prune, and the field with its job's id."""


@dataclass
class RunningJobs:
    """Stores a queue's job progress, stop requests, and which job replaced a merged duplicate."""

    engine: Engine
    store: Store

    def _columns(self, job_id: str, partition_key: str, enqueued_at: datetime) -> list[Any]:
        times = map(to_microseconds, (enqueued_at, datetime.now(UTC)))
        return [self.engine.name, job_id, partition_key, *times, self.engine.store_id]

    def save_progress(self, reports: Sequence[Report]) -> None:
        """Save the progress reports, except those whose lease was lost."""
        wanted = {report.job_id: report for report in reports}

        def write(cursor: Cursor) -> None:
            rows = []
            for job_id, _, enqueued_at, key, (done, total, text) in sorted(wanted.values()):
                columns = self._columns(job_id, key, enqueued_at)
                rows.append([*columns, done, total, storable(text, MAX_TEXT_LENGTH)])
            # The rows stay locked during the check, so a job's next worker writes later.
            insert_rows(cursor, [_PROGRESS], rows)
            tokens = self.engine.lease_tokens(list(wanted))
            valid = [one for one in reports if one.token in (None, tokens.get(one.job_id))]
            if any(one not in valid for one in wanted.values()):
                wanted.clear()
                wanted.update((one.job_id, one) for one in valid)
                raise Conflict("A lease was lost.")

        self.store.transact(write, durable=False)

    def stop(
        self,
        job_id: str,
        on_yielded: Callable[[JobInfo], None] | None = None,
        *,
        force: bool = False,
    ) -> None:
        """Ask a job to stop, or cancel it if its lease has just ended.

        This waits for the caller's commit, because a lock on the job would block its worker.
        A job that has yielded is marked to fail, and then passed to ``on_yielded``.
        """
        if self.store.in_transaction:
            after_commit(self.store.alias, lambda: self._stop(job_id, on_yielded, force))
        else:
            self._stop(job_id, on_yielded, force)

    def _stop(
        self, job_id: str, on_yielded: Callable[[JobInfo], None] | None = None, force: bool = False
    ) -> None:
        while (job := self.engine.job(job_id)) is not None:
            if job.state is State.LEASED:
                is_done = self._request(job, force)
            elif has_yielded(job):
                is_done = self._mark(job)
                if is_done and on_yielded is not None:
                    on_yielded(job)
            else:
                is_done = bool(self.engine.cancel([job_id]))
            if is_done:
                return

    def _mark(self, job: JobInfo) -> bool:
        """Flag a waiting job to fail when leased, keeping its saved steps. Return True if done."""
        option = {STOP_OPTION: (job.enqueued_at or UNKNOWN_TIME).isoformat()}
        waiting = [
            one.change(option) for one in self.engine.read_jobs([job.id]) if not one.is_leased
        ]
        return bool(waiting) and all(self.engine.change_jobs(waiting))

    def _request(self, job: JobInfo, force: bool) -> bool:
        """Ask a running job, and its later attempts, to stop. Return False if its lease ended."""
        enqueued_at = job.enqueued_at or UNKNOWN_TIME
        if self.engine.is_reliable:  # After a rebuild, its worker may know a slightly later time.
            enqueued_at = max(enqueued_at, job.leased_at or UNKNOWN_TIME)
        payload = change_options(job.payload, {STOP_OPTION: enqueued_at.isoformat()})
        if force and forced_stop_of(job) is None:
            payload = change_options(payload, ForcedStop(enqueued_at, datetime.now(UTC)).options())
        if payload != job.payload and not self.engine.replace_payload(job, payload):
            return False
        row = self._columns(job.id, job.partition_key, enqueued_at)
        self.store.transact(partial(insert_rows, tables=[_REQUESTS], rows=[row]))
        if listener := LISTENERS.get(self.engine.lease_tokens([job.id]).get(job.id, "")):
            listener.poll()  # The job is running in this process, as it does in tests.
        return True

    def requests(self) -> dict[str, datetime]:
        """Return the ``enqueued_at`` of the jobs that should stop, by id."""
        rows = StopRequest.objects.using(self.store.alias).filter(queue=self.engine.name)
        return self.store.with_retries(lambda: dict(rows.values_list("id", "enqueued_at")))

    def record_merges(self, merges: Sequence[tuple[StoredJob | NewJob, str]]) -> None:
        """Save pairs of a duplicate unique job and the id of the job that replaces it."""
        now = datetime.now(UTC)
        rows = [
            [*self._columns(job.id, job.partition_key, job.enqueued_at or now), into]
            for job, into in merges
        ]
        targets = {job.id: into for job, into in merges}

        def write(cursor: Cursor) -> None:
            earlier = self._merged.filter(merged_into__in=targets)
            for old in set(earlier.values_list("merged_into", flat=True)):
                self._merged.filter(merged_into=old).update(merged_into=targets[old])
            insert_rows(cursor, [_MERGED], rows)

        self.store.transact(write)

    def merged_into(self, ids: Sequence[str]) -> dict[str, str]:
        """Map the ids of deleted duplicate unique jobs to the ids of their replacements."""
        found: dict[str, str] = {}
        for page in chunked(ids, CHUNK_SIZE):
            rows = self._merged.filter(id__in=page).values_list("id", "merged_into")
            found.update(self.store.with_retries(partial(list, rows)))
        return found

    @property
    def _merged(self) -> QuerySet[MergedJob]:
        return MergedJob.objects.using(self.store.alias).filter(queue=self.engine.name)

    def prune(self) -> Iterator[None]:
        """Delete the old rows of jobs that have ended, and yield after each chunk."""
        for model, (age, field) in _KEPT.items():
            rows = model._default_manager.using(self.store.alias).filter(queue=self.engine.name)
            old = rows.filter(updated_at__lt=datetime.now(UTC) - age)
            for chunk in read_chunks(self.store, old, field, "store"):
                if ended := other_stores.gone(self.engine, [row[1:] for row in chunk]):
                    self.store.with_retries(old.filter(**{f"{field}__in": ended}).delete)
                yield

    def erase(self, key: str) -> Iterator[dict[str, int]]:
        """Delete a tenant's progress, stop, merge, yield and step rows. Yield ``{}`` per chunk.

        A job in another store keeps its rows, because it can still run.
        """
        for model in (*_KEPT, JobStep):
            for rows in scan(self.store, model, self.engine.name, key, "id", "store"):
                jobs = (row[1:] for row in rows)
                kept = other_stores.elsewhere(self.engine, jobs, unless=other_stores.is_drained)
                if seqs := [row[0] for row in rows if row[1:] not in kept]:
                    delete_rows(self.store, model._meta.db_table, "seq", seqs)
                    yield {}


def read_progress(
    store: Store, queue: str, times: Mapping[str, datetime | None]
) -> dict[str, Progress]:
    """Return the reported progress by job id. ``times`` maps the ids to their ``enqueued_at``."""
    rows = JobProgress.objects.using(store.alias).filter(queue=queue, id__in=times)
    return {
        row.id: Progress(
            done=_whole(row.done),
            total=None if row.total is None else _whole(row.total),
            text=row.text,
            updated_at=row.updated_at,
        )
        for row in store.with_retries(lambda: list(rows.all()))
        if row.enqueued_at >= (times[row.id] or UNKNOWN_TIME)
    }


def _whole(number: float) -> float:
    return int(number) if number.is_integer() else number
