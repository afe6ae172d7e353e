"""Enqueue jobs with plain INSERTs in the caller's transaction, and detect duplicates.

Partitions are activated after the commit, so that no worker waits for the caller's transaction.
A single small job is marked instead, and the next lease activates its partition. See ``arrivals``.
"""

from __future__ import annotations

import contextlib
import hashlib
import time
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import itemgetter
from typing import Any

from django.db import IntegrityError

from vtrr_django.db.cursor import Cursor, insert_batches, placeholders
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.procedures import Declined
from vtrr_django.db.store import Conflict, Store
from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import MatchedId, NewJob, check_same_job
from vtrr_django.domain.job.keys import is_unique
from vtrr_django.domain.leasing.demand import BATCH_BYTES
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.sql.lookups import Lookup, rows_of_all
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.procedures.calls import encode_job
from vtrr_django.models.tables import (
    COMPLETED,
    FAILED,
    JOB,
    NOT_ACTIVATED,
    READY,
    SCHEDULED,
)

_OWN_COLUMNS = (
    "id, queue, partition_key, task_name, payload, weight, precedence, msg_id, parent_id, "
    "delivery_count"
)
"""The columns of :meth:`Enqueuer._values`. Building named rows would slow down bulk enqueues."""

_COLUMNS = f"{_OWN_COLUMNS}, state, scheduled_at, created_at, timeouts, charged"
_OWN_PLACEHOLDERS = ", ".join("%s" for _ in _OWN_COLUMNS.split())
_ROW = placeholders(_COLUMNS.split())

_ALL_TABLES = (JOB, COMPLETED, FAILED)
"""Jobs move from the first table to the others, so searching in this order misses none."""

_HISTORY_BYTES = 16 * 1024
"""The room that a new job must leave for its worker's id and the reason of a failure."""

_MAX_CALL_BYTES, _ROW_BYTES = 8 * 1024 * 1024, 150
"""The most that one procedure call stores, and an allowance for each job's other values."""

_MAX_CLOCK_SKEW = 60_000_000  # microseconds
_MAX_LOCKS, _LOCK_SECONDS = 20, 10
_CONFLICT = "Another transaction added a job with the same id or msg_id to queue {}."


@dataclass
class Enqueuer:
    """Stores one queue's new and requeued jobs."""

    name: str
    config: QueueConfig
    store: Store
    partitions: Partitions

    def enqueue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        ids, stored, marked = [job.id for job in jobs], jobs, False
        if len(jobs) != 1 or _has_keys(jobs):
            ids, stored = self._store_all(jobs)
        else:
            marked = _can_mark(jobs[0])
            self.store.call(lambda cursor: self._insert_one(cursor, jobs[0], mark=marked))
        precedences: dict[str, int | None] = {}
        for job in stored:
            key = job.partition_key
            if not marked and _may_be_ready(job):
                lowest = precedences.get(key)
                precedences[key] = -job.priority if lowest is None else min(lowest, -job.priority)
            elif key in shares:
                # Save the share now, because the worker won't look it up.
                precedences.setdefault(key, None)
        if precedences:
            # If this fails, Django logs the error and the next reclaim activates the partitions.
            after_commit(self.store.alias, lambda: self.partitions.activate(precedences, shares))
        if marked:
            # A reserved slot is idle although other tenants are waiting.
            self.partitions.notifier.send(unless_busy=not self.config.reserve)
        return ids

    def _store_all(self, jobs: Sequence[NewJob]) -> tuple[list[str], Sequence[NewJob]]:
        """Insert the jobs that don't exist. Return an id for every job, and the inserted jobs."""
        size = sum(len(job.payload) + _ROW_BYTES for job in jobs)
        if size <= _MAX_CALL_BYTES and self.partitions.procedures.usable:
            with contextlib.suppress(Declined):
                return self.store.call(partial(self._store, jobs=jobs, insert=self._call))
        work = partial(self._store, jobs=jobs, insert=self._insert_new)
        return self.store.transact(work, timeouts=slow(len(jobs)))

    def _insert_one(self, cursor: Cursor, job: NewJob, *, mark: bool) -> None:
        target, params = self._values_sql(cursor, [job], mark=mark)
        cursor.run(f"INSERT INTO {target}", params, reserve=_HISTORY_BYTES)

    def _insert_all(self, cursor: Cursor, jobs: Sequence[NewJob], *, new_only: bool = False) -> int:
        """Insert jobs and return how many were stored. ``new_only`` skips conflicting rows."""
        dialect = cursor.dialect
        begin = dialect.insert_new if new_only else "INSERT INTO"
        end = dialect.ignore_conflict if new_only else ""
        if dialect.clock_is_parameter:
            # On SQLite, executemany() with one prepared statement is by far the fastest.
            sql = f"{begin} {JOB} ({_COLUMNS}) VALUES {_ROW}{end}"
            return cursor.run_each(sql, self._rows_at(jobs, cursor.now()))

        def statement(chunk: Sequence[NewJob]) -> tuple[str, list[Any]]:
            target, params = self._values_sql(cursor, chunk)
            return f"{begin} {target}{end}", params

        return sum(
            cursor.insert(chunk, statement, reserve=_HISTORY_BYTES)
            for chunk in insert_batches(jobs, lambda job: len(job.payload))
        )

    def _rows_at(self, jobs: Sequence[NewJob], now: int) -> list[tuple[Any, ...]]:
        rows = []
        for job in jobs:
            due = now + _delay(job) if job.due_at is None else to_microseconds(job.due_at)
            state = SCHEDULED if due > now else READY
            rows.append((*self._values(job), state, max(due, now), now, 0, 0.0))
        return rows

    def _values_sql(
        self, cursor: Cursor, jobs: Sequence[NewJob], *, mark: bool = False
    ) -> tuple[str, list[Any]]:
        """Return an INSERT's table, columns and VALUES, and its parameters."""
        expires = NOT_ACTIVATED if mark else "NULL"
        clock, clock_params = cursor.dialect.clock, cursor.dialect.clock_params()
        values: list[str] = []
        params: list[Any] = []
        for job in jobs:
            state, due, due_params = f"{READY}", clock, list(clock_params)
            if job.due_at is not None:
                # A job that is already due goes to the end of the backlog.
                state = f"CASE WHEN %s > {clock} THEN {SCHEDULED} ELSE {READY} END"
                due = f"CASE WHEN %s > {clock} THEN %s ELSE {clock} END"
                at = to_microseconds(job.due_at)
                due_params = [at, *clock_params, at, *clock_params, at, *clock_params]
            elif after := _delay(job):
                state = f"{SCHEDULED}"
                due, due_params = f"{clock} + %s", [*clock_params, after]
            values.append(f"({_OWN_PLACEHOLDERS}, {state}, {due}, {clock}, 0, 0.0, {expires})")
            params += [*self._values(job), *due_params, *clock_params]
        return f"{JOB} ({_COLUMNS}, lease_expires_at) VALUES {', '.join(values)}", params

    def _values(self, job: NewJob) -> tuple[Any, ...]:
        """Return the values of ``_OWN_COLUMNS``."""
        return (
            *(job.id, self.name, job.partition_key, job.task_name, job.payload, job.weight),
            *(-job.priority, job.msg_id, job.parent_id, job.delivery_count),
        )

    def _store(
        self,
        cursor: Cursor,
        jobs: Sequence[NewJob],
        insert: Callable[[Cursor, Sequence[NewJob]], bool],
    ) -> tuple[list[str], Sequence[NewJob]]:
        """Look the jobs up first, so that a duplicate locks nothing.

        If another transaction stores (or stores and finishes) one of them after the lookup,
        ``insert`` returns False, and this is retried.
        """
        if not _has_keys(jobs):
            if not insert(cursor, jobs):
                raise Conflict(_CONFLICT.format(self.name))
            return [job.id for job in jobs], jobs
        existing = find_existing(cursor, self.name, jobs, self.config.rerun_finished_ids)
        if new := _deduplicate([job for job in jobs if existing.match(job) is None]):
            if not insert(cursor, new):
                raise Conflict(_CONFLICT.format(self.name))
            existing.add([(j.id, j.msg_id, j.partition_key, j.task_name, j.payload) for j in new])
        return [existing.match(job) or job.id for job in jobs], new

    def _insert_new(self, cursor: Cursor, jobs: Sequence[NewJob]) -> bool:
        if not _has_keys(jobs):
            return self._insert_all(cursor, jobs) == len(jobs)
        rerun = self.config.rerun_finished_ids
        with self._named_locks(cursor, jobs):
            return not (
                # The previous holder of a lock has probably stored the job.
                (cursor.dialect.named_locks and find_existing(cursor, self.name, jobs, rerun))
                or self._insert_all(cursor, jobs, new_only=True) != len(jobs)
                or find_existing(cursor, self.name, jobs, rerun, (COMPLETED, FAILED))
            )

    def _call(self, cursor: Cursor, jobs: Sequence[NewJob]) -> bool:
        keys = _keys_in(COMPLETED, jobs, self.config.rerun_finished_ids)
        request = {
            "jobs": list(map(encode_job, jobs)),
            "ids": keys["id"],
            "msg_ids": keys["msg_id"],
        }
        return bool(self.partitions.procedures.call_once(cursor, "insert_new", request))

    @contextlib.contextmanager
    def _named_locks(self, cursor: Cursor, jobs: Sequence[NewJob]) -> Iterator[None]:
        """Serialize enqueues of the same keys on MySQL. Bulk imports rarely race and skip this."""
        names: list[str] = []
        if cursor.dialect.named_locks and len(jobs) <= _MAX_LOCKS:
            prefix = f"{self.store.connection.settings_dict['NAME']}/{self.name}"
            keys = {f"id/{job.id}" for job in jobs if job.given_id}
            keys |= {f"msg_id/{job.msg_id}" for job in jobs if job.msg_id is not None}
            names = sorted(
                "vtrr:" + hashlib.blake2s(f"{prefix}/{key}".encode()).hexdigest()[:40]
                for key in keys
            )
        try:
            for name in names:
                # After a timeout, continue without the lock and let InnoDB resolve conflicts.
                cursor.rows("SELECT GET_LOCK(%s, %s)", [name, _LOCK_SECONDS])
            yield
        finally:
            for name in names:
                cursor.rows("SELECT RELEASE_LOCK(%s)", [name])

    def known(self, jobs: Sequence[NewJob], *, rerun: bool = False) -> list[str | None]:
        if not _has_keys(jobs):
            return [None] * len(jobs)
        existing = self.store.call(lambda cursor: find_existing(cursor, self.name, jobs, rerun))
        return [existing.match(job) for job in jobs]

    def requeue(self, cursor: Cursor, jobs: Sequence[NewJob]) -> list[NewJob]:
        """Insert failed jobs as ready jobs, in order. Return those that were not already live."""
        jobs = self._resolve_conflicts(cursor, jobs)
        now = cursor.now()
        rows = [(*self._values(job), READY, now + i, now, 0, 0.0) for i, job in enumerate(jobs)]
        try:
            cursor.run_each(f"INSERT INTO {JOB} ({_COLUMNS}) VALUES {_ROW}", rows)
        except IntegrityError as error:
            raise Conflict(_CONFLICT.format(self.name)) from error
        return jobs

    def _resolve_conflicts(self, cursor: Cursor, jobs: Sequence[NewJob]) -> list[NewJob]:
        live = self.in_use(cursor, "id", [job.id for job in jobs])
        msg_ids = [job.msg_id for job in jobs if job.msg_id is not None]
        taken = self.in_use(cursor, "msg_id", msg_ids)
        return with_unique_msg_ids([job for job in jobs if job.id not in live], taken)

    def in_use(self, cursor: Cursor, column: str, values: Sequence[str]) -> set[str]:
        """Return the ids or msg_ids that belong to live jobs."""
        return {value for (value,) in Lookup(JOB, column, column).rows(cursor, self.name, values)}


class ExistingJobs:
    """Existing jobs, indexed by id and msg_id. If several share a key, the first one wins."""

    def __init__(self) -> None:
        self._by_id: dict[str, tuple[str, str, str]] = {}
        self._by_msg_id: dict[str, str] = {}

    def add(self, rows: Sequence[Sequence[Any]], *, msg_ids_only: bool = False) -> None:
        """Add existing jobs. With ``msg_ids_only``, their ids remain available."""
        for job_id, msg_id, partition_key, task_name, payload in rows:
            if not msg_ids_only:
                self._by_id.setdefault(job_id, (partition_key, task_name, payload))
            if msg_id is not None:
                self._by_msg_id.setdefault(msg_id, MatchedId.of(job_id, partition_key, task_name))

    def __bool__(self) -> bool:
        return bool(self._by_id or self._by_msg_id)

    def match(self, job: NewJob) -> str | None:
        """Return the matching job's id. Raise DuplicateJobError if a different job has the id."""
        found = self._by_id.get(job.id)
        if found is not None:
            check_same_job(job, *found)
            return job.id
        return None if job.msg_id is None else self._by_msg_id.get(job.msg_id)


def find_existing(
    cursor: Cursor,
    queue: str,
    jobs: Sequence[NewJob],
    rerun: bool,
    tables: Sequence[str] = _ALL_TABLES,
) -> ExistingJobs:
    """Look up the given ids and the msg_ids. With ``rerun``, finished jobs match only by msg_id."""
    columns = "id, msg_id, partition_key, task_name, payload"
    lookups = [
        (Lookup(table, column, f"{number}, {columns}"), values)
        for number, table in enumerate(tables)
        for column, values in _keys_in(table, jobs, rerun).items()
    ]
    existing = ExistingJobs()
    for number, *row in sorted(rows_of_all(cursor, queue, lookups), key=itemgetter(0)):
        existing.add([row], msg_ids_only=rerun and tables[number] != JOB)
    return existing


def _keys_in(table: str, jobs: Sequence[NewJob], rerun: bool) -> dict[str, list[str]]:
    """Return the values that match these jobs in each column of a table."""
    is_live = table == JOB
    msg_ids = [job.msg_id for job in jobs if job.msg_id is not None]
    return {
        "id": [job.id for job in jobs if job.given_id and (is_live or not rerun)],
        "msg_id": [msg_id for msg_id in msg_ids if is_live or not is_unique(msg_id)],
    }


def with_unique_msg_ids(jobs: Sequence[NewJob], taken: Iterable[str]) -> list[NewJob]:
    """Clear the msg_ids that are taken or repeated. Imported failed jobs can share one."""
    seen: set[str | None] = set(taken)
    unique = []
    for job in jobs:
        unique.append(job._replace(msg_id=None) if job.msg_id in seen else job)
        seen.add(job.msg_id)
    return unique


def _deduplicate(jobs: Sequence[NewJob]) -> list[NewJob]:
    """Drop jobs that repeat an earlier job's id or msg_id."""
    ids: set[str] = set()
    msg_ids: set[str] = set()
    kept = []
    for job in jobs:
        if job.id in ids or (job.msg_id is not None and job.msg_id in msg_ids):
            continue
        ids.add(job.id)
        if job.msg_id is not None:
            msg_ids.add(job.msg_id)
        kept.append(job)
    return kept


def _has_keys(jobs: Sequence[NewJob]) -> bool:
    return any(job.msg_id is not None or job.given_id for job in jobs)


def _can_mark(job: NewJob) -> bool:
    """Return whether a lease may be left to activate the job's partition.

    One lease unmarks hundreds of jobs, and InnoDB reads the payload of each row that it locks.
    """
    return not (job.delay or job.due_at) and len(job.payload) <= BATCH_BYTES


def _may_be_ready(job: NewJob) -> bool:
    """Return whether a job may already be due according to the database's clock."""
    if job.due_at is None:
        return not _delay(job)
    return to_microseconds(job.due_at) < time.time_ns() // 1000 + _MAX_CLOCK_SKEW


def _delay(job: NewJob) -> int:
    return round((job.delay or 0.0) * 1_000_000)
