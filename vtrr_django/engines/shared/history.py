"""The tables of completed jobs, failed jobs and results, which both engines use."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterator, Sequence
from dataclasses import dataclass, field, fields, replace
from functools import partial
from typing import Any, NamedTuple

from django.db import transaction

from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.cursor import Cursor, placeholders
from vtrr_django.db.limits import SAFE_BYTES, may_be_too_large
from vtrr_django.db.store import Store
from vtrr_django.domain.job import LEASE_TIMEOUT, NewJob, QueueStats
from vtrr_django.domain.job.batch_status import BATCH_MARK, batch_of_callback, batches_of
from vtrr_django.domain.job.locks import held_briefly
from vtrr_django.domain.job.merging import revived
from vtrr_django.domain.job.steps import STEPS_OPTION
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.domain.settings.config import MIN_RETENTION_SECONDS, QueueConfig
from vtrr_django.domain.values import pluralize
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.shared.members import Members
from vtrr_django.engines.shared.retention import Pruner
from vtrr_django.exceptions import DataRejected
from vtrr_django.models import Batch, CompletedJob, FailedJob, JobStep
from vtrr_django.models.tables import COMPLETED, FAILED, KEY, RESULT

HISTORY_COLUMNS = (
    *("id", "queue", "partition_key", "task_name", "payload", "weight", "priority"),
    *("delivery_count", "timeouts", "msg_id", "parent_id", "worker_id", "created_at"),
    *("ready_at", "claimed_at", "runtime"),
)
# A row can already exist if two enqueues raced with the same id. The job must still finish, so the
# first row is kept. A result can outlive the history, and then its id can be reused.
_COMPLETED = Table(COMPLETED, [*HISTORY_COLUMNS, "completed_at"])
RESULTS = Table(RESULT, [*_COMPLETED.columns, "result", "attempts"], overwrite=True)
_FAILED = Table(
    FAILED, [*HISTORY_COLUMNS, "failed_at", "reason", "error_class", "traceback", "attempts"]
)
_COPIED = ("id", "task_name", "payload", "partition_key", "weight", "priority", "msg_id")
_REQUEUED = (*_COPIED, "parent_id")

_KEY_SECONDS = 86_400
"""How long a finished job's own id and msg_id are recognized, unless ``HISTORY_TTL`` is shorter."""

_RECENT = 20

_MAX_RECOUNTED, _COUNT_SECONDS = 100_000, 60.0
"""With ``PARTITION_RETENTION``, a larger count of completed jobs is cached for this long."""

_OMITTED_PAYLOAD = '{"omitted":"The database could not store the arguments."}'


class Failure(NamedTuple):
    """Why a job failed."""

    reason: str
    error_class: str
    traceback: str


@dataclass(slots=True)
class EndedJob:
    """A job at the end of its lease, with the store's time and the result.

    Timestamps are in epoch microseconds. ``precedence`` is the negated priority, ``seq`` the
    primary key, ``attempts`` the log of earlier attempts, and ``charged`` the seconds of
    ``runtime`` already added to the tenant's virtual time. Redis doesn't set seq, token or charged.
    """

    id: str
    partition_key: str
    task_name: str
    payload: str
    weight: int
    precedence: int
    delivery_count: int
    timeouts: int
    msg_id: str | None
    parent_id: str | None
    claimed_by: str | None
    created_at: int
    scheduled_at: int
    claimed_at: int
    seq: int = 0
    token: str = ""
    charged: float = 0.0
    attempts: str | None = None
    ended_at: int = 0
    runtime: float = 0.0
    failure: Failure | None = None
    result: str | None = None


_ENDED_FIELDS = [one.name for one in fields(EndedJob)]
ENDED_COLUMNS = ", ".join(_ENDED_FIELDS[: _ENDED_FIELDS.index("ended_at")])


def _new_job(columns: Sequence[str], row: Sequence[Any], **more: Any) -> NewJob:
    return NewJob(**dict(zip(columns, row, strict=True)), **more)


def _to_copy(row: Sequence[Any]) -> NewJob:
    job = _new_job(_COPIED, row)
    return job if is_unique(job.msg_id) else job._replace(msg_id=None)


def _as_member(job: NewJob | EndedJob) -> tuple[str, str, list[str]]:
    return job.id, job.partition_key, batches_of(job.payload) if BATCH_MARK in job.payload else []


def timeout_failure(timeouts: int, worker_id: str | None) -> Failure:
    """Describe reaching ``MAX_TIMEOUTS``. ``timeouts`` must include the last expiry."""
    reason = (
        f"The lease expired {pluralize(timeouts, 'time')}, reaching MAX_TIMEOUTS. Check "
        "whether the job crashes its worker or exceeds its hard time limit. Last worker: "
        f"{worker_id or 'unknown'}."
    )
    return Failure(reason, LEASE_TIMEOUT, "")


def _reductions(job: EndedJob, error: DataRejected) -> list[EndedJob]:
    """Return smaller versions of an oversized job, best first. Dropping a result fails the job."""
    failure = job.failure
    if failure is not None:
        failure = failure._replace(traceback=f"(The traceback was omitted. {error.problem})")
    elif job.result:
        reason = f"The job ran, but its result could not be saved. {error.problem}"
        failure = Failure(reason, f"{DataRejected.__module__}.{DataRejected.__name__}", "")
    bare = replace(job, failure=failure, result=None, attempts=None)
    return [bare, replace(job, payload=_OMITTED_PAYLOAD), replace(bare, payload=_OMITTED_PAYLOAD)]


def _is_large(job: EndedJob) -> bool:
    if job.failure is None and job.attempts is None and len(job.payload) < SAFE_BYTES // 4:
        return False
    return may_be_too_large((job.payload, job.attempts, *(job.failure or ())))


def _delete(cursor: Cursor, table: str, seqs: Sequence[int]) -> int:
    return cursor.delete(table, "seq", seqs)


@dataclass
class History:
    """Records, reads and prunes one queue's completed jobs, failed jobs and results in SQL."""

    name: str
    config: QueueConfig
    store: Store
    changed_batches: set[str] = field(default_factory=set)

    def __post_init__(self) -> None:
        pruner = partial(Pruner, self.store, self.name)
        self._results = pruner(RESULT, "vtrr_result", "completed_at")
        self._keys = pruner(KEY, "vtrr_key", "ended_at")
        self._key_seconds = min(_KEY_SECONDS, self.config.history_ttl or _KEY_SECONDS)
        self._completed = pruner(COMPLETED, "vtrr_completed", "completed_at", self._key_seconds)
        self._failed = pruner(FAILED, "vtrr_failed", "failed_at", self._key_seconds)
        self._last_count = 0, 0.0

    @property
    def members(self) -> Members:
        return Members(self.name, self.store.alias, self.changed_batches)

    def reopen(self, cursor: Cursor, failed: dict[int, NewJob], store_id: str) -> dict[int, NewJob]:
        """Prepare the rows of failed jobs for a requeue, which may be into another store.

        Return the jobs, except the members of cancelled batches.
        """
        cancelled = self.members.reopen(cursor, map(_as_member, failed.values()), store_id)
        failed = {seq: job for seq, job in failed.items() if job.id not in cancelled}
        resumable = [job.id for job in failed.values() if f'"{STEPS_OPTION}":' in job.payload]
        batches = [
            batch_of_callback(job.id) for job in failed.values() if BATCH_MARK in job.payload
        ]
        steps = JobStep.objects.filter(queue=self.name)
        for table, ids in ((steps, resumable), (Batch.objects.all(), batches)):
            rows = table.using(self.store.alias).filter(id__in=ids).exclude(store=store_id)
            if ids and rows.exists():  # On InnoDB, an UPDATE also locks the rows that it skips.
                rows.update(store=store_id)
        return failed

    def record(self, cursor: Cursor, jobs: Sequence[EndedJob], *, reduce: bool = False) -> None:
        """Insert failed jobs and results, and completed jobs unless their retention is 0.

        An oversized job loses some of its data, because it must be able to end. If it has a result,
        this raises DataRejected instead, so that its worker can fail it. ``reduce`` shrinks those
        jobs too, for when the worker is gone, and costs a savepoint for every job.
        """
        if self.config.rerun_finished_ids:
            jobs = self._drop_earlier_runs(cursor, jobs)
        together = []
        for job in jobs:
            if reduce or (not job.result and _is_large(job)):
                self._insert_what_fits(cursor, job)
            else:
                together.append(job)
        self._insert(cursor, together)

    def _insert_what_fits(self, cursor: Cursor, job: EndedJob) -> None:
        if (error := self._try_insert(cursor, job)) is None:
            return
        for smaller in _reductions(job, error):
            if self._try_insert(cursor, smaller) is None:
                return
        raise error

    def _try_insert(self, cursor: Cursor, job: EndedJob) -> DataRejected | None:
        try:
            with transaction.atomic(self.store.alias):
                self._insert(cursor, [job])
        except DataRejected as error:
            return error
        return None

    def _insert(self, cursor: Cursor, jobs: Sequence[EndedJob]) -> None:
        values = partial(self._values, adapt=self.store.time_adapter())
        history = [] if self.config.completed_retention == 0 else [_COMPLETED]
        completed, results, failed, members = [], [], [], []
        for job in jobs:
            if BATCH_MARK in job.payload:
                members.append((job.id, batches_of(job.payload), job.failure is not None))
            if job.failure:
                reason, error_class, traceback = job.failure
                failed.append([*values(job), reason, error_class[:255], traceback, job.attempts])
            elif job.result:
                results.append([*values(job), job.result, job.attempts])
            elif history:
                completed.append(values(job))
        insert_rows(cursor, history, completed)
        insert_rows(cursor, [*history, RESULTS], results)
        insert_rows(cursor, [_FAILED], failed)
        if members:
            self.members.record(cursor, members)

    def _drop_earlier_runs(self, cursor: Cursor, jobs: Sequence[EndedJob]) -> list[EndedJob]:
        """Delete the history of these jobs' earlier runs. Return the jobs without a later run.

        Redis has separate streams for completed and failed jobs, so runs can arrive out of order.
        """
        latest = {job.id: job for job in jobs}
        for table in (COMPLETED, RESULT, FAILED):
            column = "failed_at" if table == FAILED else "completed_at"
            is_later = f"SELECT seq FROM {table} WHERE seq = %s AND {column} > %s"
            for seq, job_id in self.find(cursor, table, list(latest)):
                if cursor.rows(is_later, [seq, self.store.adapt_time(latest[job_id].ended_at)]):
                    del latest[job_id]
                else:
                    _delete(cursor, table, [seq])
        return list(latest.values())

    def _values(self, job: EndedJob, adapt: Callable[[int], Any]) -> list[Any]:
        return [
            *(job.id, self.name, job.partition_key, job.task_name, job.payload, job.weight),
            *(-job.precedence, job.delivery_count, job.timeouts, job.msg_id, job.parent_id),
            *(job.claimed_by or "", adapt(job.created_at), adapt(job.scheduled_at)),
            *(adapt(job.claimed_at), job.runtime, adapt(job.ended_at)),
        ]

    def find(self, cursor: Cursor, table: str, ids: Sequence[str]) -> list[tuple[int, str]]:
        return Lookup(table, "id", "seq, id").rows(cursor, self.name, ids)

    def drop_earlier_failures(
        self, cursor: Cursor, jobs: Sequence[EndedJob], store_id: str
    ) -> None:
        """Complete the requeues that reached Redis but never committed, as their jobs end again."""
        if self.config.rerun_finished_ids:
            return  # A completed job can fail later, so record() compares the times.
        by_id, requeued = {job.id: job for job in jobs}, []
        for seq, job_id in self.find(cursor, FAILED, list(by_id)):
            job = by_id[job_id]
            if job.failure is None or self.failed_before(cursor, seq, job):
                _delete(cursor, FAILED, [seq])
                requeued.append(_as_member(job))
        self.members.reopen(cursor, requeued, store_id)

    def failed_before(self, cursor: Cursor, seq: int, job: EndedJob) -> bool:
        sql = f"SELECT seq FROM {FAILED} WHERE seq = %s AND failed_at < %s"
        return bool(cursor.rows(sql, [seq, self.store.adapt_time(job.ended_at)]))

    def prune(
        self, chunk: int, keeping: Callable[[Collection[str]], set[str]] = set
    ) -> Iterator[dict[str, int]]:
        """Apply the retention settings, and yield each chunk's count by kind.

        See ``Engine.batches_keeping_results`` for ``keeping``.
        """

        def needed(ids: list[str]) -> set[str]:
            members = self.store.call(partial(self.members.batches_of, ids=ids))
            batches = keeping({batch for _, batch in members}) if members else ()
            return {job_id for job_id, batch in members if batch in batches}

        self.store.lock_for_writing()
        config, now = self.config, self.store.now()
        if config.result_ttl is not None:
            yield from (
                {} for _ in self._results.prune_unless(needed, now, config.result_ttl, chunk)
            )
        yield from ({} for _ in self._keys.prune(now, self._key_seconds, 0, 0, chunk))
        for kind, pruner, keep, spared in (
            ("completed", self._completed, config.completed_retention, config.spared_completed),
            ("failed", self._failed, config.failed_retention, config.spared_failed),
        ):
            for count in pruner.prune(now, MIN_RETENTION_SECONDS, keep, spared, chunk):
                yield {kind: count}

    def lock_failed(
        self, cursor: Cursor, ids: Sequence[str], *, runnable: bool = True
    ) -> dict[int, NewJob]:
        """Lock failed jobs and return them by seq, oldest first, ready to be enqueued again.

        With ``runnable``, skip jobs whose arguments were too large to store.
        """
        where = f" AND id IN {placeholders(ids)}"
        if runnable:
            where += f" AND payload <> '{_OMITTED_PAYLOAD}'"
        rows = cursor.rows(
            f"SELECT seq, {', '.join(_REQUEUED)} FROM {FAILED} "
            f"WHERE queue = %s{where} ORDER BY failed_at, seq{cursor.dialect.lock_skip}",
            [self.name, *ids],
        )
        return {
            seq: held_briefly(revived(_new_job(_REQUEUED, row, given_id=True)))
            for seq, *row in rows
        }

    def delete_failed(self, cursor: Cursor, locked: dict[int, NewJob]) -> None:
        _delete(cursor, FAILED, list(locked))

    def discard(self, cursor: Cursor, ids: Sequence[str]) -> list[str]:
        locked = self.lock_failed(cursor, ids, runnable=False)
        self.delete_failed(cursor, locked)
        return [job.id for job in locked.values()]

    def failed_jobs(self, ids: Sequence[str]) -> list[NewJob]:
        sql = f"SELECT {', '.join(_COPIED)} FROM {FAILED} WHERE queue = %s"
        rows = self.store.call(lambda cursor: cursor.rows_in(f"{sql} AND id IN", [self.name], ids))
        jobs = {job.id: job for job in map(_to_copy, rows)}
        return [jobs[job_id] for job_id in ids if job_id in jobs]

    def add_stats(self, stats: QueueStats) -> QueueStats:
        return self.store.with_retries(
            lambda: replace(
                stats,
                completed=stats.completed + self._count_completed(),
                failed=stats.failed + self._rows(FailedJob).count(),
                recent_failures=self._recent(FailedJob, "failed_at", "reason"),
                recent_runs=self._recent(CompletedJob, "completed_at", "runtime"),
            )
        )

    def _count_completed(self) -> int:
        """Count the completed jobs. The dashboard polls this, and tenants' jobs can be millions."""
        count, counted_at = self._last_count
        is_slow = count > _MAX_RECOUNTED and self.config.spared_completed
        if not is_slow or time.monotonic() - counted_at >= _COUNT_SECONDS:
            count = self._rows(CompletedJob).count()
            self._last_count = count, time.monotonic()
        return count

    def failed_job_ids(self, partition_key: str) -> list[str]:
        rows = self.store.read(
            f"SELECT id FROM {FAILED} WHERE queue = %s AND partition_key = %s "
            "ORDER BY failed_at, seq",
            [self.name, partition_key],
        )
        return [job_id for (job_id,) in rows]

    def _recent(
        self, model: type[CompletedJob | FailedJob], ended: str, extra: str
    ) -> list[dict[str, Any]]:
        columns = ("id", "task_name", "partition_key", "worker_id", "delivery_count", ended, extra)
        return list(self._rows(model).order_by(f"-{ended}", "-seq").values(*columns)[:_RECENT])

    def _rows(self, model: type[CompletedJob | FailedJob]) -> Any:
        return model._default_manager.using(self.store.alias).filter(queue=self.name)
