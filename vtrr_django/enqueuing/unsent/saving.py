"""Save an enqueue's jobs in the caller's transaction, and send them once it has committed."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from datetime import UTC, datetime
from functools import partial
from itertools import filterfalse
from typing import Final
from uuid import uuid4

from django.db import Error, transaction

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import HOLD_SECONDS
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.shared.unsent import Unsent, UnsentRows
from vtrr_django.enqueuing.insertion import Insertion, warn_of_conflicts
from vtrr_django.enqueuing.unsent.completing import complete
from vtrr_django.exceptions import StoreUnavailable, VTRRError
from vtrr_django.limits.availability import guard, log_unsent
from vtrr_django.limits.pending import JobIndex, PendingEnqueue
from vtrr_django.limits.unsent import has_key, known_ids, unsent_duplicates
from vtrr_django.unique.requests import CommittedRequests

_SMALL_PAYLOADS: Final = 256 * 1024
"""This many characters fit in one statement on any database."""


def save_until_commit(insertion: Insertion) -> list[str]:
    """Save jobs in the caller's transaction, and return their ids."""
    call, new = _save(insertion)
    send = partial(call.send, CommittedRequests.of(transaction.get_connection()))
    transaction.on_commit(PendingEnqueue(insertion.queue.name, new, send))
    return list(map(str, call.ids))


def run_or_save(insertion: Insertion) -> list[str]:
    """Store jobs now, or save them if Redis is unavailable. Return their ids."""
    engine, jobs = insertion.engine, insertion.jobs
    if UnsentRows(engine.name).store.in_transaction:
        return insertion.run()  # With on_commit=False, a rollback must not remove the jobs.
    found = zip(jobs, unsent_duplicates(engine, jobs), strict=True)
    unsent = {job: job_id for job, job_id in found if job_id is not None}
    new = insertion.without(unsent)
    try:
        with guard(engine, writes=True):
            new.write()
    except StoreUnavailable as error:
        call, _ = _save(insertion)
        call.leave(error)
        return list(map(str, call.ids))
    return new.announce_all(jobs, unsent)


def _save(insertion: Insertion) -> tuple[SavedCall, list[NewJob]]:
    """Save a call's jobs. Return the call, and those of its jobs that are not duplicates."""
    jobs, index = insertion.jobs, JobIndex()
    known = known_ids(insertion.engine, jobs)
    found = zip(jobs, known, strict=True)
    ids = [index.get_or_add(job, other) if has_key(job) else job.id for job, other in found]
    # A unique job's duplicate needs a row, because that job may start first, or lack its options.
    dropped = {
        job: job_id
        for job, other, job_id in zip(jobs, known, ids, strict=True)
        if other == job.id or not (job_id == job.id or is_unique(job.msg_id))
    }
    call = SavedCall(insertion, ids, dropped)
    call.save()
    return call, [*index.jobs, *filterfalse(has_key, jobs)]


class SavedCall:
    """The unsent jobs of one enqueue, which returns ``ids``. Those in ``dropped`` get no row."""

    def __init__(
        self, insertion: Insertion, ids: Sequence[str], dropped: Mapping[NewJob, str]
    ) -> None:
        self._insertion, self.ids, self._dropped = insertion, ids, dropped
        self._rows, self._claim = UnsentRows(insertion.queue.name), uuid4().hex
        now = datetime.now(UTC)
        self._unsent = [
            Unsent(str(job_id), job, now)
            for job, job_id in zip(insertion.jobs, ids, strict=True)
            if job not in dropped
        ]
        _, requests = lock_requests.hold([one.job for one in self._unsent], HOLD_SECONDS)
        self._requests = list(requests.values())

    def save(self) -> None:
        """Insert all rows or none."""
        store, count = self._rows.store, len(self._unsent)
        size = sum(len(one.job.payload) for one in self._unsent)
        is_one_statement = count <= MAX_KEYS and size < _SMALL_PAYLOADS and not self._requests
        if is_one_statement and store.in_transaction:  # A savepoint would take two round trips.
            store.lock_for_writing()
            store.call(self.insert)
        else:
            store.transact(self.insert, timeouts=slow(count))

    def insert(self, cursor: Cursor) -> None:
        """Insert the rows. The requests for locks get their places now, as in a SQL queue."""
        self._rows.insert(cursor, self._claim, self._unsent)
        lock_requests.insert(cursor, self._rows.queue, UNSENT_STORE, self._requests)

    def send(self, commit: CommittedRequests | None = None) -> bool:
        """After the commit, store the jobs and delete their rows. Return whether that worked.

        ``commit`` has the unique jobs that the transaction's earlier calls have sent.
        """
        insertion, count = self._insertion, len(self._unsent)
        try:
            with guard(insertion.engine, writes=True):
                if self._rows.claim_own(self._claim, count) != count:
                    self.leave()  # Some were cancelled, or another process has begun to send them.
                    return False
                jobs = insertion.jobs
                if commit is not None:
                    jobs = commit.unhandled(insertion.queue.name, jobs)
                new = insertion.only(jobs).without(self._dropped)
                new.write(has_requests=True)
            complete(new, self._claim, self._unsent)
        except (VTRRError, Error) as error:
            self.leave(error)
            return False
        new.announce_all(jobs, self._dropped)
        return True

    def leave(self, cause: Exception | None = None) -> None:
        """Let maintenance send the jobs."""
        insertion = self._insertion
        if cause is not None:
            log_unsent(insertion.engine, cause)
        warn_of_conflicts(insertion.queue, insertion.jobs, self.ids)
        try:
            self._rows.release(self._claim)
        except (StoreUnavailable, Error) as error:  # Maintenance then waits a few seconds longer.
            log_unsent(insertion.engine, error)
