"""Hold new and requeued jobs, and save their requests.

A job in the database is stored in one transaction with its request. Any other job is first held
briefly, so that if this process dies before the request is saved, a worker soon adds it.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from datetime import UTC, datetime
from functools import partial

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import (
    BRIEF_HOLD_SECONDS,
    HOLD_SECONDS,
    Lock,
    Request,
    Stage,
    stored_lock,
)
from vtrr_django.engines.sql import other_stores
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.locks import rows
from vtrr_django.locks.granting import Granter

StoreJobs = Callable[[Sequence[NewJob]], Sequence[str]]


class NewRequests:
    """The requests of one call's jobs, some of which may have no lock.

    Attributes:
        jobs: The jobs as they are stored, with the delay that holds them.
        not_held: Those that have no lock, or have their own delay.
    """

    def __init__(self, granter: Granter, jobs: Sequence[NewJob], *, stored: bool = False) -> None:
        self._granter, self._engine = granter, granter.queue.engine
        self._is_atomic = not stored and self._engine.transaction_alias == granter.store.alias
        self._wanted: dict[str, tuple[NewJob, Lock]] = {}
        self.jobs = list(jobs)
        hold = HOLD_SECONDS if self._is_atomic else BRIEF_HOLD_SECONDS + len(jobs) / 1000
        now = datetime.now(UTC)
        for index, job in enumerate(jobs):
            if (lock := stored_lock(job.payload)) is None:
                continue
            if not stored and (job.delay or (job.due_at and job.due_at > now)):
                self._wanted.setdefault(job.id, (job, lock))
            else:
                self._wanted.setdefault(job.id, (job._replace(delay=None, due_at=None), lock))
                self.jobs[index] = job._replace(delay=hold, due_at=None)
        self._new = list(self._wanted.values())
        self.not_held = [job for job, kept in zip(jobs, self.jobs, strict=True) if job is kept]

    def write(self, store: StoreJobs) -> None:
        """Call ``store``, which returns the id of each job or of the one that it duplicates."""
        engine = self._engine
        if not engine.has_locks:
            raise ConfigurationError(f"The ENGINE of queue {engine.name!r} doesn't support locks.")

        def write_both(cursor: Cursor) -> None:
            self._store_jobs(store)
            rows.add(cursor, engine, self._new)

        if self._is_atomic:
            self._granter.store.transact(write_both, timeouts=slow(len(self.jobs)))
        else:
            self._granter.store.lock_for_writing()
            self._granter.call(rows.jobs_after, engine.name, "", 1)  # In an outage, store nothing.
            self._store_jobs(store)

    def _store_jobs(self, store: StoreJobs) -> None:
        given = [job for job, _ in self._wanted.values() if job.given_id]
        existing = self._engine.duplicates(given) if given else ()
        ids = set(store(self.jobs)).difference(existing)
        self._new = [pair for job_id, pair in self._wanted.items() if job_id in ids]

    def submit(self) -> None:
        """Save the requests that :meth:`write` could not, and grant the free locks."""
        if not self._is_atomic and self._new:
            add = partial(rows.add, engine=self._engine, jobs=self._new)
            self._granter.store.transact(add, timeouts=slow(len(self._new)))
            other_stores.register(self._engine)
        with self._granter.reporting_errors():
            wanted = self._wanted.values()
            self._granter.grant(lock.digest(job.partition_key) for job, lock in wanted)
            for chunk in () if self._is_atomic else chunked(self._new, MAX_KEYS):
                if waiting := self._granter.call(self._waiting, [job.id for job, _ in chunk]):
                    self._granter.store.transact(partial(self._hold, waiting), durable=False)

    def _waiting(self, cursor: Cursor, ids: Sequence[str]) -> list[Request]:
        requests = rows.of_own_jobs(cursor, self._engine, ids)
        return [one for one in requests if one.stage == Stage.WAITING]

    def _hold(self, waiting: Sequence[Request], cursor: Cursor) -> None:
        """Extend the jobs' delays while their rows are locked, so that none has had its turn."""
        if not rows.move(cursor, waiting, Stage.WAITING, Stage.WAITING):
            waiting = self._waiting(cursor, [one.id for one in waiting])
        self._engine.reschedule([one.id for one in waiting], HOLD_SECONDS)
