"""Save an enqueue's job records in the caller's transaction, and push its jobs after the commit."""

from __future__ import annotations

import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import partial
from itertools import filterfalse
from typing import Any, Final

from django.core.exceptions import SynchronousOnlyOperation
from django.db import Error, connections, transaction

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.other_transactions import unless_rolled_back
from vtrr_django.db.store import OutdatedRead, lock_timeout
from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import HOLD_SECONDS
from vtrr_django.domain.job.receipts import FENCE_SECONDS, saved_later, with_receipts
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.shared.record_format import Record
from vtrr_django.engines.shared.record_grants import explaining_refusals, is_denied
from vtrr_django.exceptions import DuplicateJobError, StoreUnavailable, VTRRError
from vtrr_django.models.records import LEFT
from vtrr_django.queues.enqueuing.insertion import Insertion
from vtrr_django.queues.enqueuing.unsent.completing import complete
from vtrr_django.queues.limits.availability import guard, log_unrecorded, log_unsent
from vtrr_django.queues.limits.pending import JobIndex, PendingEnqueue
from vtrr_django.queues.limits.unsent import finished_ids, has_key, job_records, known_ids
from vtrr_django.queues.unique.requests import CommittedRequests

_SMALL_PAYLOADS: Final = 256 * 1024
"""This many characters fit in one statement on any database."""

_LOCK_SECONDS: Final = 2.0
"""How long an enqueue waits for SQLite's write lock before it relies on Redis alone."""


def save_until_commit(insertion: Insertion) -> list[str]:
    """Save jobs in the caller's transaction, and return their ids."""
    insertion.jobs = with_receipts(insertion.jobs)
    call, new = _save(insertion, in_store=True)
    send = partial(call.send, CommittedRequests.of(transaction.get_connection()))
    unless_rolled_back(PendingEnqueue(insertion.queue.name, new, send))
    return list(map(str, call.ids))


def save_and_push(insertion: Insertion) -> list[str]:
    """Store jobs now, in the database, in Redis or in both. Return their ids."""
    insertion.jobs = with_receipts(insertion.jobs)
    engine = insertion.engine
    store = job_records(engine).store
    if store.in_transaction:  # With on_commit=False, a rollback must not remove the jobs.
        ids, pushed_at = _push_first(insertion), time.monotonic()
        after_commit(store.alias, partial(_save_pushed, insertion, pushed_at))
        return ids
    try:
        with lock_timeout(_LOCK_SECONDS):
            call, _ = _save(insertion, in_store=False)
    except (SynchronousOnlyOperation, OutdatedRead):
        return _in_another_thread(insertion)
    except StoreUnavailable as error:
        if is_denied(error):
            raise
        ids = _push_first(insertion)  # This raises if only the history could know a duplicate.
        log_unrecorded(engine, error)
        return ids
    return call.send_now()


def _save_pushed(insertion: Insertion, pushed_at: float) -> None:
    if not _is_long_ago(pushed_at):  # Otherwise, maintenance has saved those that are unfinished.
        insertion.engine.records.receipts.save_pushed(insertion.jobs, insertion.stored_ids)


def _is_long_ago(timestamp: float) -> bool:
    """Return whether Redis may have forgotten a job that has ended since a monotonic time."""
    return time.monotonic() > timestamp + FENCE_SECONDS / 2


def _in_another_thread(insertion: Insertion) -> list[str]:
    """Serve a caller whose thread can't write: async code, or a loop that is reading SQLite."""

    def run() -> list[str]:
        try:
            return save_and_push(insertion)
        finally:
            connections.close_all()

    with ThreadPoolExecutor(1) as thread:
        return thread.submit(copy_context().run, run).result()


def _push_first(insertion: Insertion) -> list[str]:
    insertion.jobs = list(map(saved_later, insertion.jobs))
    return insertion.run()


def _save(insertion: Insertion, *, in_store: bool) -> tuple[SavedCall, list[NewJob]]:
    """Save a call's jobs. Return the call, and those of its jobs that are not duplicates."""
    jobs, index = insertion.jobs, JobIndex()
    with explaining_refusals(insertion.queue.name):
        known = known_ids(insertion.engine, jobs, in_store=in_store)
        found = zip(jobs, known, strict=True)
        ids = [index.get_or_add(job, other) if has_key(job) else job.id for job, other in found]
        new = {*index.jobs}
        # A unique job's duplicate needs a row: that job may start first, or lack its options.
        dropped = {
            job: job_id
            for job, job_id in zip(jobs, ids, strict=True)
            if has_key(job) and job not in new and (job_id == job.id or not is_unique(job.msg_id))
        }
        call = SavedCall(insertion, ids, dropped)
        call.save(are_new=not any(job.given_id for job in jobs))
    return call, [*index.jobs, *filterfalse(has_key, jobs)]


class SavedCall:
    """The jobs of one enqueue, which returns ``ids``. Those in ``dropped`` get no record."""

    def __init__(
        self, insertion: Insertion, ids: Sequence[str], dropped: Mapping[NewJob, str]
    ) -> None:
        self._insertion, self.ids, self._dropped = insertion, ids, dropped
        self._rows, self._saved_at = job_records(insertion.engine), time.monotonic()
        self._records = [
            Record(str(job_id), job)
            for job, job_id in zip(insertion.jobs, ids, strict=True)
            if not (dropped and job in dropped)
        ]
        self._has_requests = insertion.engine.config.database == self._rows.store.alias
        jobs = insertion.as_stored([one.job for one in self._records])
        _, requests = lock_requests.hold(jobs, HOLD_SECONDS)
        self._requests = list(requests.values()) if self._has_requests else []

    def describe_batch(self, first: Mapping[str, Any], others: Mapping[str, Any]) -> None:
        """Set ``Record.batch`` for the first job and for the others."""
        self._records = [
            one._replace(batch=others if at else first) for at, one in enumerate(self._records)
        ]

    def save(self, *, are_new: bool = False) -> None:
        """Insert all rows or none. ``are_new`` promises that no row has one of their ids."""
        insert = partial(self.insert, are_new=are_new)
        store, count = self._rows.store, len(self._records)
        size = sum(len(one.job.payload) for one in self._records)
        if count <= MAX_KEYS and size < _SMALL_PAYLOADS and not self._requests:
            store.lock_for_writing()
            store.call(insert)  # A transaction or a savepoint would take two round trips.
        else:
            store.transact(insert, timeouts=slow(count))

    def insert(self, cursor: Cursor, *, are_new: bool = False) -> None:
        """Insert the rows. The requests for locks get their places now, as in a SQL queue."""
        if self._rows.insert(cursor, self._records, are_new=are_new) < len(self._records):
            self._insert_beside(cursor)
        if self._requests:
            lock_requests.insert(cursor, self._rows.queue, UNSENT_STORE, self._requests)

    def _insert_beside(self, cursor: Cursor) -> None:
        """Insert the jobs whose ids were taken, unless a different, unfinished job has one."""
        saved = self._rows.names_of(one.job.id for one in self._records)
        rest = [one for one in self._records if one.name not in saved]
        try:
            known_ids(self._insertion.engine, [one.job for one in rest])
        except DuplicateJobError:
            self._rows.delete(cursor, [one.name for one in self._records])
            raise
        self._rows.insert(cursor, rest, beside=True)

    def _push(self, jobs: Sequence[NewJob], *, were_returned: bool) -> Insertion:
        new = self._insertion.only(jobs).without(self._dropped)
        if jobs and self._may_overtake():
            raise StoreUnavailable("Redis may have lost the unique job that they repeat")
        with guard(new.engine, writes=True):
            new.write(has_requests=self._has_requests)
        complete(new, self._records, were_returned=were_returned)
        return new

    def _may_overtake(self) -> bool:
        """Return whether a request could become a second job, because the first is not restored."""
        repeated = {one.id for one in self._records if not one.is_original}
        if not repeated or repeated <= {one.id for one in self._records if one.is_original}:
            return False
        with guard(engine := self._insertion.engine):
            return bool(engine.records.verifier.may_lack_jobs())

    def send(self, commit: CommittedRequests | None = None) -> bool:
        """After the commit, push the jobs. Return whether that worked.

        ``commit`` has the unique jobs that the transaction's earlier calls have sent.
        """
        if _is_long_ago(self._saved_at):
            self.leave()  # Maintenance may have sent them already.
            return False
        jobs = self._insertion.jobs
        if commit is not None and any(map(has_key, jobs)):
            # A job is new despite an earlier call if the transaction has cancelled that one.
            unhandled = {*commit.unhandled(self._rows.queue, jobs)}
            pairs = zip(jobs, self.ids, strict=True)
            jobs = [job for job, job_id in pairs if job.id == job_id or job in unhandled]
        try:
            new = self._push(jobs, were_returned=True)
        except (VTRRError, Error) as error:
            self.leave(error)
            return False
        new.announce_all(jobs, self._dropped)
        return True

    def send_now(self) -> list[str]:
        """Push the jobs of a caller that can still be given an error, and return their ids."""
        jobs = self._insertion.jobs
        try:
            try:
                new = self._push(jobs, were_returned=False)
            except (StoreUnavailable, Error) as error:
                self._drop_finished()
                self.leave(error)
                return list(map(str, self.ids))
        except VTRRError:
            self._delete(self._records)
            raise
        return new.announce_all(jobs, self._dropped)

    def _drop_finished(self) -> None:
        """Search the history for duplicates, as the push would have done."""
        keyed = [one for one in self._records if has_key(one.job)]
        found = finished_ids(self._insertion.engine, [one.job for one in keyed]) if keyed else []
        finished = {one.job.id: job_id for one, job_id in zip(keyed, found, strict=True) if job_id}
        self._delete([one for one in keyed if one.job.id in finished])
        self.ids = [finished.get(job_id, job_id) for job_id in self.ids]

    def _delete(self, records: Sequence[Record]) -> None:
        self._rows.delete_now([one.name for one in records])
        if self._requests:
            self._insertion.queue.locks.removed([one.job.id for one in records])

    def leave(self, cause: Exception | None = None) -> None:
        """Let maintenance send the jobs."""
        insertion = self._insertion
        if cause is not None and not isinstance(cause, DuplicateJobError):  # That job will fail.
            log_unsent(insertion.engine, cause)
        if insertion.is_delayed and (ids := {one.id for one in self._requests}):
            insertion.release_later([job for job in insertion.jobs if job.id in ids])
        try:
            self._rows.update_named([one.name for one in self._records], sender=LEFT)
        except (StoreUnavailable, Error) as error:  # Maintenance then waits a few seconds longer.
            log_unsent(insertion.engine, error)
