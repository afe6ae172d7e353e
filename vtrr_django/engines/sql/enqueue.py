"""Enqueue jobs with plain INSERTs in the caller's transaction, or with a stored procedure.

Partitions are activated after the commit, so that no worker waits for the caller's transaction.
For a single small job, the next lease activates the partition instead. See ``arrivals``.
The jobs of one call are a microsecond apart, so that a job with a lock can be put between them.
"""

from __future__ import annotations

import contextlib
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache, partial
from typing import Any, NamedTuple

from django.db import IntegrityError

from vtrr_django.db.cursor import Cursor, insert_chunks, placeholders
from vtrr_django.db.dialect import Dialect
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.procedures import Declined
from vtrr_django.db.sqlite_greenlets import is_green
from vtrr_django.db.sqlite_lock import wait_until_unlocked
from vtrr_django.db.store import Conflict, Store
from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import HOLD_SECONDS, LOCK_MARK
from vtrr_django.domain.job.msg_ids import with_free_key
from vtrr_django.domain.job.stores import DATABASE_STORE
from vtrr_django.domain.leasing.request import PREFETCH_BYTES
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.shared.duplicates import (
    deduplicate,
    find_existing,
    keys_in,
    with_unique_msg_ids,
)
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.sql import key_locks
from vtrr_django.engines.sql.lock_calls import LockCalls, sole_request
from vtrr_django.engines.sql.partitions import Partitions
from vtrr_django.engines.sql.procedures.calls import encode_job
from vtrr_django.models.tables import COMPLETED, FAILED, JOB, NOT_ACTIVATED, READY, SCHEDULED

_OWN_COLUMNS = (
    "id, queue, partition_key, task_name, payload, weight, precedence, msg_id, parent_id, "
    "delivery_count"
)
"""The columns of :meth:`Enqueuer._values`. Building named rows would slow down bulk enqueues."""

_COLUMNS = f"{_OWN_COLUMNS}, state, scheduled_at, created_at, timeouts, charged"
_OWN_PLACEHOLDERS = ", ".join("%s" for _ in _OWN_COLUMNS.split())
_ROW = placeholders(_COLUMNS.split())

_HISTORY_BYTES = 16 * 1024
"""The bytes that a new job's row must leave free for a worker id and a failure reason."""

_MAX_CALL_BYTES, _ROW_BYTES = 8 * 1024 * 1024, 150
"""The maximum bytes per procedure call, and the estimated bytes per job besides its payload."""

_MAX_CALL_JOBS = 10_000
"""Limited because a project's ``statement_timeout`` applies to the whole procedure call."""

_LOOP_SECONDS = 0.001
"""An enqueue that follows another this soon expects that SQLite is still unlocked."""

_MAX_CLOCK_SKEW = 60_000_000  # microseconds
_HISTORY = (COMPLETED, FAILED)
_CONFLICT = "Another transaction added a job with the same id or msg_id to queue {}."


class _Inserted(NamedTuple):
    """Inserted jobs. If ``marked``, the next lease updates their partitions' rows.

    ``changed`` has the partitions to update after the commit, or None if they are not known yet.
    """

    jobs: Sequence[NewJob]
    marked: bool = False
    changed: list[str] | None = None


@dataclass
class Enqueuer:
    """Stores one queue's new and requeued jobs."""

    name: str
    config: QueueConfig
    store: Store
    partitions: Partitions
    lock_calls: LockCalls
    _stored_at: float = field(default=0.0, init=False)

    def enqueue(self, jobs: Sequence[NewJob], shares: Mapping[str, float]) -> list[str]:
        if self.store.dialect.serial and time.monotonic() > self._stored_at + _LOOP_SECONDS:
            self._wait_for_sqlite()
        ids, inserted = self._store_all(jobs, shares)
        self._stored_at = time.monotonic()
        if precedences := _precedences(inserted.jobs, shares, marked=inserted.marked):
            # If this fails, Django logs the error and the next reclaim activates the partitions.
            after_commit(self.store.alias, lambda: self._activate(inserted, precedences, shares))
        elif inserted.marked:
            self._notify()
        return ids

    def _wait_for_sqlite(self) -> None:
        if not self.store.in_transaction and not is_green():  # Its writes poll by themselves.
            self.store.call(lambda cursor: wait_until_unlocked(self.store.connection))

    def _activate(
        self, inserted: _Inserted, precedences: dict[str, int | None], shares: Mapping[str, float]
    ) -> None:
        if (changed := inserted.changed) is None:
            changed = self.partitions.changed_by_jobs(precedences, shares)
        if changed:
            self.partitions.refresh(changed, shares)  # It notifies the workers too.
        elif inserted.marked:
            self._notify()

    def _notify(self) -> None:
        # A reserved slot is idle although other tenants are waiting.
        self.partitions.notifier.send(unless_busy=not self.config.reserve)

    def _store_all(
        self, jobs: Sequence[NewJob], shares: Mapping[str, float]
    ) -> tuple[list[str], _Inserted]:
        """Insert the jobs that are not duplicates. Also return each job's new or existing id."""
        locks: dict[str, NewRequest] = {}
        if any(LOCK_MARK in job.payload for job in jobs):
            jobs, locks = lock_requests.hold(jobs, HOLD_SECONDS)
        elif len(jobs) == 1 and (job := jobs[0]).msg_id is None and not job.given_id:
            if _can_mark(job):
                self.store.call(lambda cursor: self._insert_marked(cursor, job))
                return [job.id], _Inserted(jobs, marked=True)
            self.store.call(lambda cursor: self._insert_all(cursor, jobs))
            return [job.id], _Inserted(jobs)
        size = sum(len(job.payload) + _ROW_BYTES for job in jobs)
        if (
            size <= _MAX_CALL_BYTES
            and len(jobs) <= _MAX_CALL_JOBS
            and self.partitions.procedures.usable
        ):
            with contextlib.suppress(Declined):
                call = partial(self._call, shares=shares, locks=locks)
                return self.store.call(partial(self._store, jobs=jobs, insert=call))
        work = partial(self._store, jobs=jobs, insert=partial(self._insert, locks=locks))
        return self.store.transact(work, timeouts=slow(len(jobs)))

    def _insert_marked(self, cursor: Cursor, job: NewJob) -> None:
        params = [*self._values(job), *cursor.dialect.clock_params() * 2]
        if cursor.dialect.serial:
            params += self.name, job.partition_key, -job.priority
        cursor.run(_insert_marked_sql(cursor.dialect), params, reserve=_HISTORY_BYTES)

    def _insert_all(self, cursor: Cursor, jobs: Sequence[NewJob], *, new_only: bool = False) -> int:
        """Insert jobs and return how many were stored. ``new_only`` skips conflicting rows."""
        dialect = cursor.dialect
        begin = dialect.insert_new if new_only else "INSERT INTO"
        key = "queue, msg_id" if new_only and any(job.msg_id for job in jobs) else "queue, id"
        end = dialect.ignore_conflict.format(key=key) if new_only else ""
        if dialect.clock_is_parameter:
            # On SQLite, executemany() with one prepared statement is by far the fastest.
            sql = f"{begin} {JOB} ({_COLUMNS}) VALUES {_ROW}{end}"
            return cursor.run_each(sql, self._rows_at(jobs, cursor.now()))

        def statement(chunk: Sequence[NewJob]) -> tuple[str, list[Any]]:
            target, params = self._values_sql(cursor, chunk)
            return f"{begin} {target}{end}", params

        return sum(
            cursor.insert(chunk, statement, reserve=_HISTORY_BYTES)
            for chunk in insert_chunks(jobs, lambda job: len(job.payload))
        )

    def _rows_at(self, jobs: Sequence[NewJob], start: int) -> list[tuple[Any, ...]]:
        rows = []
        for now, job in enumerate(jobs, start):
            due = now + _delay(job) if job.due_at is None else to_microseconds(job.due_at)
            state = SCHEDULED if due > now else READY
            rows.append((*self._values(job), state, max(due, now), now, 0, 0.0))
        return rows

    def _values_sql(self, cursor: Cursor, jobs: Sequence[NewJob]) -> tuple[str, list[Any]]:
        """Return the SQL that follows INSERT INTO, and its parameters."""
        clock_params = cursor.dialect.clock_params()
        values: list[str] = []
        params: list[Any] = []
        for offset, job in enumerate(jobs):
            clock = f"{cursor.dialect.clock} + {offset:d}"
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
            values.append(f"({_OWN_PLACEHOLDERS}, {state}, {due}, {clock}, 0, 0.0)")
            params += [*self._values(job), *due_params, *clock_params]
        return f"{JOB} ({_COLUMNS}) VALUES {', '.join(values)}", params

    def _values(self, job: NewJob) -> tuple[Any, ...]:
        return (
            *(job.id, self.name, job.partition_key, job.task_name, job.payload, job.weight),
            *(-job.priority, job.msg_id, job.parent_id, job.delivery_count),
        )

    def _store(
        self,
        cursor: Cursor,
        jobs: Sequence[NewJob],
        insert: Callable[[Cursor, Sequence[NewJob]], _Inserted],
    ) -> tuple[list[str], _Inserted]:
        """Insert the jobs that are not duplicates. Looking them up first avoids taking locks.

        If another transaction stores one after the lookup, this raises Conflict and is retried.
        """
        if not _has_keys(jobs):
            return [job.id for job in jobs], insert(cursor, jobs)
        existing = find_existing(cursor, self.name, jobs, self.config.rerun_finished_ids)
        new = deduplicate(
            [with_free_key(job, existing.keys) for job in jobs if existing.match(job) is None]
        )
        try:
            inserted = insert(cursor, new) if new else _Inserted(new)
        except IntegrityError as error:  # An INSERT can only skip the duplicates of one key.
            raise Conflict(_CONFLICT.format(self.name)) from error
        existing.add([(j.id, j.msg_id, j.partition_key, j.task_name, j.payload) for j in new])
        return [existing.match(job) or job.id for job in jobs], inserted

    def _insert(
        self, cursor: Cursor, jobs: Sequence[NewJob], locks: Mapping[str, NewRequest]
    ) -> _Inserted:
        if (sole := sole_request(jobs, locks)) and self.lock_calls.take_if_free(cursor, sole):
            self._insert_marked(cursor, jobs[0])
            return _Inserted(jobs, marked=True)
        if _has_keys(jobs):
            self._insert_new(cursor, jobs)
        else:
            self._insert_all(cursor, jobs)
        if requests := [locks[job.id] for job in jobs if job.id in locks]:
            lock_requests.insert(cursor, self.name, DATABASE_STORE, requests)
        return _Inserted(jobs)

    def _insert_new(self, cursor: Cursor, jobs: Sequence[NewJob]) -> None:
        rerun = self.config.rerun_finished_ids
        with self._free_keys(cursor, jobs):
            inserted = self._insert_all(cursor, jobs, new_only=True)
            if inserted != len(jobs):
                raise Conflict(_CONFLICT.format(self.name))
            if find_existing(cursor, self.name, jobs, rerun, _HISTORY).has_any(jobs):
                raise Conflict(_CONFLICT.format(self.name))

    def _call(
        self,
        cursor: Cursor,
        jobs: Sequence[NewJob],
        shares: Mapping[str, float],
        locks: Mapping[str, NewRequest],
    ) -> _Inserted:
        keys = keys_in(COMPLETED, jobs, self.config.rerun_finished_ids)
        request = {
            "jobs": list(map(encode_job, jobs)),
            "ids": keys["id"],
            "msg_ids": keys["msg_id"],
            "precedences": _precedences(jobs, shares, marked=False),
            "shares": dict(shares),
            "locks": [locks[job.id] for job in jobs if job.id in locks],
        }
        if sole := sole_request(jobs, locks):
            request["grant"] = {"digests": [sole.digest], "new": {sole.id: None}}
        if (reply := self.partitions.procedures.call_once(cursor, "enqueue", request)) is None:
            raise Conflict(_CONFLICT.format(self.name))
        if sole:
            self.lock_calls.record_granted(sole.id, reply["count"], reply["unsettled"])
        return _Inserted(jobs, marked=reply["count"] > 0, changed=reply["changed"])

    @contextlib.contextmanager
    def _free_keys(self, cursor: Cursor, jobs: Sequence[NewJob]) -> Iterator[None]:
        """On MySQL, lock the jobs' ids and msg_ids, or raise Conflict if another job has one."""
        if not cursor.dialect.named_locks:
            yield
            return
        connection = self.store.connection
        with key_locks.named_locks(cursor, f"{connection.settings_dict['NAME']}/{self.name}", jobs):
            key_locks.wait_for_inserts(cursor, connection, self.name, jobs)
            if find_existing(cursor, self.name, jobs, self.config.rerun_finished_ids).has_any(jobs):
                raise Conflict(_CONFLICT.format(self.name))
            yield

    def known(self, jobs: Sequence[NewJob], *, rerun: bool = False) -> list[str | None]:
        if not _has_keys(jobs):
            return [None] * len(jobs)
        existing = self.store.call(lambda cursor: find_existing(cursor, self.name, jobs, rerun))
        return [existing.match(job) for job in jobs]

    def requeue(self, cursor: Cursor, jobs: Sequence[NewJob]) -> list[NewJob]:
        """Insert failed jobs again, in order. Return those that were not already live."""
        jobs = self._resolve_conflicts(cursor, jobs)
        rows = self._rows_at(jobs, cursor.now())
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
        """Return the ``values`` that live jobs have in ``column``, which is "id" or "msg_id"."""
        return {value for (value,) in Lookup(JOB, column, column).rows(cursor, self.name, values)}


@cache
def _insert_marked_sql(dialect: Dialect) -> str:
    """Return the INSERT for a ready job whose partition the next lease activates.

    A job behind another needs no mark. Only SQLite ensures that the other isn't leased meanwhile.
    """
    mark = f"{NOT_ACTIVATED}"
    if dialect.serial:
        mark = (
            f"CASE WHEN NOT EXISTS (SELECT 1 FROM {JOB}{dialect.using('vtrr_job_line')} "
            f"WHERE queue = %s AND state = {READY} AND partition_key = %s AND precedence <= %s) "
            f"THEN {mark} END"
        )
    return (
        f"INSERT INTO {JOB} ({_COLUMNS}, lease_expires_at) "
        f"VALUES ({_OWN_PLACEHOLDERS}, {READY}, {dialect.clock}, {dialect.clock}, 0, 0.0, {mark})"
    )


def _precedences(
    jobs: Sequence[NewJob], shares: Mapping[str, float], *, marked: bool
) -> dict[str, int | None]:
    """Map each partition to the highest priority of its ready ``jobs``, negated.

    If it has none, or the next lease will update it (``marked``), it maps to None if in ``shares``.
    """
    precedences: dict[str, int | None] = {}
    for job in jobs:
        key = job.partition_key
        if not marked and _may_be_ready(job):
            lowest = precedences.get(key)
            precedences[key] = -job.priority if lowest is None else min(lowest, -job.priority)
        elif key in shares:
            precedences.setdefault(key, None)  # Save its share now. The worker won't look it up.
    return precedences


def _has_keys(jobs: Sequence[NewJob]) -> bool:
    return any(job.msg_id is not None or job.given_id for job in jobs)


def _can_mark(job: NewJob) -> bool:
    """Return whether updating the job's partition row can be left to the next lease.

    The job must be small, because a lease locks hundreds of them and InnoDB reads their payloads.
    """
    return not (job.delay or job.due_at) and len(job.payload) <= PREFETCH_BYTES


def _may_be_ready(job: NewJob) -> bool:
    if job.due_at is None:
        return not _delay(job)
    return to_microseconds(job.due_at) < time.time_ns() // 1000 + _MAX_CLOCK_SKEW


def _delay(job: NewJob) -> int:
    return round((job.delay or 0.0) * 1_000_000)
