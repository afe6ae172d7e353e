"""Import each job of a liteworks file once.

Because the history is pruned, imported ids are recorded in ``ImportedJob``, with a fingerprint that
detects a different job with the same id. A SQL queue stores the jobs and their records in one
transaction. A Redis queue stores the jobs just before the records commit. After a crash between the
two, the next run finds those jobs in the queue or its history. Only a job that has already run and
been pruned runs again.

Ids are recorded before their jobs are stored. A concurrent import therefore blocks on the unique
constraint, and then retries its transaction. With ``--again``, the records already exist, so an
import locks them before it checks for the jobs, and skips those imported since it started.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from datetime import datetime
from itertools import islice
from typing import Any, Final

from django.conf import settings
from django.db import IntegrityError
from django.utils import timezone

from vtrr_django.contrib.liteworks.report import REQUEUED_LABEL, ImportReport, Status
from vtrr_django.contrib.liteworks.rows import FinishedJob, ImportOptions, RowParser
from vtrr_django.contrib.liteworks.source import COMPLETED, FAILED, JOBS, LiteworksFile, SourceRow
from vtrr_django.db.cursor import Cursor, insert_chunks, placeholders
from vtrr_django.db.limits import text_length
from vtrr_django.db.store import Conflict, Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.job import NewJob
from vtrr_django.exceptions import DuplicateJobError, ValidationError
from vtrr_django.models import CompletedJob, FailedJob, ImportedJob
from vtrr_django.queues.enqueuing.enqueue import store
from vtrr_django.queues.enqueuing.insertion import Exempt
from vtrr_django.queues.queue import Queue

CHUNK: Final = 100
"""Rows per transaction. Redis stores this many in one script call."""

Statuses = dict[str, Status | str]
"""The status of each job by id, or the reason why it can't be imported."""

_ID_TAKEN: Final = (
    "A different job was already imported as {id!r}, probably from another file. Choose another "
    "prefix with --source, and add --prefix-ids if the ids are not numeric."
)
_IMPORTED: Final = ImportedJob._meta.db_table
_MODELS: Final[dict[str, Any]] = {FAILED: FailedJob, COMPLETED: CompletedJob}


class Importer:
    """Imports one file into one queue."""

    def __init__(self, queue: Queue, source: LiteworksFile, options: ImportOptions) -> None:
        self._queue = queue
        self._source = source
        self._again = options.again
        self._store = Store(queue.config.database)
        self._started_at = self._store.now() if options.again else 0
        self.parser = RowParser(queue, source, options)

    def dry_run(self) -> ImportReport:
        """Report what :meth:`apply` would do, without writing anything."""
        return self._run(apply=False)

    def apply(self) -> ImportReport:
        """Import the new jobs, skipping invalid rows. It is safe to repeat this after an error."""
        return self._run(apply=True)

    def _run(self, *, apply: bool) -> ImportReport:
        report = ImportReport()
        self.parser.reset()
        for table in self._source.tables:
            if table == COMPLETED and self._queue.config.completed_retention == 0:
                continue
            parsed = self._parse(table, report)
            while chunk := list(islice(parsed, CHUNK)):
                jobs = [job for job, _ in chunk]
                fingerprints = {job.id: row.fingerprint for job, row in chunk}
                if apply:
                    statuses = self._import_chunk(table, jobs, fingerprints)
                else:
                    statuses, _ = self._classify(table, jobs, fingerprints)
                for job, row in chunk:
                    status = statuses[job.id]
                    if isinstance(status, Status):
                        report.count(table, job.task_name, status)
                    else:
                        report.reject(table, f"{row}: {status}", job.task_name)
        return report

    def _parse(
        self, table: str, report: ImportReport
    ) -> Iterator[tuple[NewJob | FinishedJob, SourceRow]]:
        parse = self.parser.waiting_job if table == JOBS else self.parser.finished_job
        for row in self._source.rows(table):
            if row.requeued:
                report.count(table, REQUEUED_LABEL, Status.REQUEUED)
                continue
            try:
                yield parse(row), row
            except ValidationError as error:
                report.reject(table, f"{row}: {error}")

    def _import_chunk(
        self, table: str, jobs: Sequence[Any], fingerprints: Mapping[str, str]
    ) -> Statuses:
        # Jobs in Redis survive a rollback, so a retried transaction must not enqueue them again.
        stored: set[str] = set()

        def attempt(cursor: Cursor) -> Statuses:
            statuses, recorded = self._classify(table, jobs, fingerprints, cursor)
            statuses |= dict.fromkeys(stored, Status.NEW)
            valid = {job_id for job_id, status in statuses.items() if isinstance(status, Status)}
            self._record(cursor, {job_id: fingerprints[job_id] for job_id in valid - recorded})
            new = [job for job in jobs if statuses[job.id] is Status.NEW and job.id not in stored]
            if table == JOBS:
                self._enqueue(new, stored)
            else:
                self._insert_history(table, new)
            reimported = [job_id for job_id in recorded if statuses[job_id] is Status.NEW]
            self._record_reimport(cursor, reimported)
            return statuses

        return self._store.transact(attempt, timeouts=slow())

    def _classify(
        self,
        table: str,
        jobs: Sequence[Any],
        fingerprints: Mapping[str, str],
        cursor: Cursor | None = None,
    ) -> tuple[Statuses, set[str]]:
        """Return the status of each job, and the ids that earlier imports recorded."""
        sql = (
            f"SELECT job_id, mark, imported_at FROM {_IMPORTED} "
            f"WHERE queue = %s AND job_id IN {placeholders([*fingerprints])} ORDER BY job_id"
        )
        params = [self._queue.name, *fingerprints]
        if cursor is None:
            records = self._store.read(sql, params)
        else:
            records = cursor.rows(sql + (cursor.dialect.lock_wait if self._again else ""), params)
        statuses: Statuses = {}
        for job_id, fingerprint, imported_at in records:
            if fingerprint not in ("", fingerprints[job_id]):  # Old records have no fingerprint.
                statuses[job_id] = _ID_TAKEN.format(id=job_id)
            elif not self._again or imported_at >= self._started_at:
                statuses[job_id] = Status.EXISTS
        rest = [job for job in jobs if job.id not in statuses]
        statuses |= self._check_queue(rest) if table == JOBS else self._check_history(table, rest)
        return statuses, {record[0] for record in records}

    def _check_queue(self, jobs: Sequence[NewJob]) -> Statuses:
        statuses: Statuses = {}
        try:
            existing = self._queue.engine.known(jobs)
        except DuplicateJobError as error:
            if len(jobs) == 1:
                return {jobs[0].id: str(error)}
            for job in jobs:  # Find out which jobs conflict.
                statuses |= self._check_queue([job])
            return statuses
        for job, existing_id in zip(jobs, existing, strict=True):
            if existing_id is None:
                statuses[job.id] = Status.NEW
            else:
                statuses[job.id] = (
                    Status.EXISTS if existing_id == job.id else Status.DUPLICATE_MSG_ID
                )
        return statuses

    def _check_history(self, table: str, jobs: Sequence[FinishedJob]) -> Statuses:
        ids = [job.id for job in jobs]
        rows = self._queryset(_MODELS[table]).filter(queue=self._queue.name, id__in=ids)
        existing = self._store.with_retries(lambda: set(rows.values_list("id", flat=True)))
        return {job_id: Status.EXISTS if job_id in existing else Status.NEW for job_id in ids}

    def _enqueue(self, jobs: Sequence[NewJob], stored: set[str]) -> None:
        store(self._queue, jobs, on_commit=False, exempt=Exempt.BACKLOG)
        if self._queue.engine.transaction_alias is None:
            stored.update(job.id for job in jobs)

    def _insert_history(self, table: str, jobs: Sequence[FinishedJob]) -> None:
        model = _MODELS[table]
        rows = [model(queue=self._queue.name, **_localize(job.columns)) for job in jobs]
        for packet in insert_chunks(rows, lambda row: text_length(vars(row).values())):
            self._insert(model, packet)

    def _record(self, cursor: Cursor, fingerprints: Mapping[str, str]) -> None:
        """Record ids as imported. They are sorted so that concurrent imports can't deadlock."""
        now = cursor.now()
        rows = [
            ImportedJob(queue=self._queue.name, job_id=job_id, mark=fingerprint, imported_at=now)
            for job_id, fingerprint in sorted(fingerprints.items())
        ]
        self._insert(ImportedJob, rows)

    def _insert(self, model: Any, rows: Sequence[Any]) -> None:
        try:
            self._queryset(model).bulk_create(rows)
        except IntegrityError as error:
            raise Conflict("Another process is importing the same jobs.") from error

    def _record_reimport(self, cursor: Cursor, ids: Sequence[str]) -> None:
        if ids:
            sql = f"UPDATE {_IMPORTED} SET imported_at = %s WHERE queue = %s AND job_id IN "
            cursor.run(sql + placeholders(ids), [cursor.now(), self._queue.name, *ids])

    def _queryset(self, model: Any) -> Any:
        return model._default_manager.using(self._store.alias)


def _localize(columns: dict[str, Any]) -> dict[str, Any]:
    """Make datetimes naive if the project has ``USE_TZ = False``."""
    if settings.USE_TZ:
        return columns
    zone = timezone.get_default_timezone()
    return {
        name: timezone.make_naive(value, zone) if isinstance(value, datetime) else value
        for name, value in columns.items()
    }
