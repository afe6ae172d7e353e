"""Hold new and requeued jobs, and save their requests.

The SQL engine stores a new job in one transaction with its request. Any other job is first held
briefly, so that if this process dies before the request is saved, a worker soon adds it. An unsent
job's request is saved before the job is stored.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import (
    BRIEF_HOLD_SECONDS,
    HOLD_SECONDS,
    Request,
    Stage,
)
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.lock_requests import hold
from vtrr_django.queues.locks import rows
from vtrr_django.queues.locks.granting import CHUNK_SIZE, Granter

StoreJobs = Callable[[Sequence[NewJob]], Sequence[str]]


class NewRequests:
    """The requests of one call's jobs, some of which may have no lock.

    ``stored`` is whether the jobs exist already, and ``saved`` whether their requests do.

    Attributes:
        not_held: The jobs that have no lock, or have their own delay.
    """

    def __init__(
        self, granter: Granter, jobs: Sequence[NewJob], *, stored: bool = False, saved: bool = False
    ) -> None:
        self._are_saved = saved
        self._granter, self._engine = granter, granter.queue.engine
        self._is_atomic = not stored and self._engine.lock_shortcuts.stores_requests
        self._jobs = [job._replace(delay=None) for job in jobs] if stored else jobs
        self._held, self._wanted = hold(self._jobs, BRIEF_HOLD_SECONDS + len(jobs) / 1000)
        self._unsaved = [] if self._is_atomic else list(self._wanted.values())
        self.not_held = [job for job, kept in zip(jobs, self._held, strict=True) if job is kept]

    def write(self, store: StoreJobs) -> None:
        """Store the jobs with ``store``, so that those with a lock wait until it is granted."""
        engine = self._engine
        self._granter.store.lock_for_writing()
        if self._is_atomic:
            store(self._jobs)
            return
        if not self._are_saved:
            self._granter.call(rows.jobs_after, engine.name, "", 1)  # In an outage, store nothing.
        given = [job for job in self._jobs if job.given_id and job.id in self._wanted]
        existing = engine.duplicates(given) if given else ()
        ids = set(store(self._held)).difference(existing)
        self._unsaved = [request for request in self._unsaved if request.id in ids]

    def submit(self) -> None:
        """Save the requests that :meth:`write` could not, and grant the free locks."""
        if self._unsaved and not self._are_saved:
            add = partial(rows.add, engine=self._engine, requests=self._unsaved)
            self._granter.store.transact(add, timeouts=slow(len(self._unsaved)))
        if self._unsaved:
            other_stores.register(self._engine)
        with self._granter.reporting_errors():
            # Workers start on the first chunk of a large call before the next is granted.
            wanted = sorted(self._wanted.values(), key=lambda request: -request.priority)
            ready: set[str] = set()
            for part in chunked(wanted, CHUNK_SIZE):
                ready |= self._granter.grant_new(part)
            for chunk in chunked([one for one in self._unsaved if one.id not in ready], MAX_KEYS):
                if waiting := self._granter.call(self._waiting, [one.id for one in chunk]):
                    self._granter.store.transact(partial(self._hold, waiting), durable=False)

    def _waiting(self, cursor: Cursor, ids: Sequence[str]) -> list[Request]:
        requests = rows.of_own_jobs(cursor, self._engine, ids)
        return [one for one in requests if one.stage == Stage.WAITING]

    def _hold(self, waiting: Sequence[Request], cursor: Cursor) -> None:
        """Keep waiting jobs delayed. Their rows are locked, so that none is granted meanwhile."""
        if not rows.move(cursor, waiting, Stage.WAITING, Stage.WAITING):
            waiting = self._waiting(cursor, [one.id for one in waiting])
        self._engine.reschedule([one.id for one in waiting], HOLD_SECONDS)
