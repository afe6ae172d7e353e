"""What a queue calls when its jobs with locks are enqueued, start, end or are removed."""

from __future__ import annotations

import logging
import secrets
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial
from itertools import islice
from typing import Final

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import in_test_case
from vtrr_django.db.timeouts import slow
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import LeasedJob, NewJob, Outcome, OutcomeKind
from vtrr_django.domain.job.locks import (
    HOLD_SECONDS,
    Lock,
    Request,
    Stage,
    may_free_lock,
    stored_lock,
)
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.values import MIN_PRIORITY
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.queues.locks import rows
from vtrr_django.queues.locks.enqueuing import NewRequests, StoreJobs
from vtrr_django.queues.locks.granting import CHUNK_SIZE, Granter, LockingQueue, by_queue
from vtrr_django.queues.locks.removed_queues import RemovedQueues
from vtrr_django.queues.locks.restoring import restore
from vtrr_django.queues.locks.waiting import WaitingJobs

logger = logging.getLogger("vtrr_django.queue")

_REPAIR_PAGES: Final = {Stage.WAITING: 5, Stage.GRANTED: 5, Stage.HOLDING: 1, Stage.DELAYED: 1}
"""How many pages of locks one repair checks at each stage. The next one continues from there."""

_FINAL: Final = (OutcomeKind.ACK, OutcomeKind.FAIL)


class QueueLocks:
    """One queue's access to locks."""

    def __init__(self, queue: LockingQueue) -> None:
        self._queue, self._granter = queue, Granter(queue)
        self.waiting = WaitingJobs(self._granter)
        self.removed_queues = RemovedQueues(self._granter)
        self.other_store_hint = self._granter.other_store_hint
        self._has_leased_any = self._has_logged_other_store = False
        self._repaired_up_to: dict[Stage, str] = {}

    def after_commit(self, action: Callable[[], object]) -> None:
        """Call ``action`` outside the caller's transaction, which workers must not wait for."""
        store = self._granter.store
        if store.in_transaction and not in_test_case(store.connection):
            after_commit(store.alias, action)
        else:
            action()

    def _follow_up(self, action: Callable[[], object]) -> None:
        """Like :meth:`after_commit`, but leave the work to maintenance if a store is down."""
        with self._granter.reporting_errors():
            self.after_commit(action)

    # Enqueuing and starting

    def write(self, jobs: Sequence[NewJob], store: StoreJobs, *, saved: bool) -> NewRequests:
        """Store jobs with ``store``. The caller must submit the result after its commit."""
        requests = NewRequests(self._granter, jobs, saved=saved)
        requests.write(store)
        return requests

    def requeued(self, jobs: Sequence[NewJob]) -> None:
        if any(stored_lock(job.payload) for job in jobs):
            self._follow_up(NewRequests(self._granter, jobs, stored=True).submit)

    def expect(self, jobs: Sequence[NewJob]) -> None:
        """Prepare the requests of jobs that are about to be sent from their records."""
        engine = self._queue.engine
        if not (wanted := lock_requests.hold(jobs, HOLD_SECONDS)[1]):
            return

        def write(cursor: Cursor) -> None:
            own = rows.of_own_jobs(cursor, engine, wanted)
            # A holder whose job is scheduled would otherwise seem to have given up its lock.
            rows.move(cursor, [one for one in own if one.is_holder], Stage.HOLDING, Stage.GRANTED)
            saved = {one.id for one in rows.of_jobs(cursor, engine.name, wanted)}
            missing = [one for one in wanted.values() if one.id not in saved]
            lock_requests.insert(cursor, engine.name, UNSENT_STORE, missing)

        self._granter.store.transact(write, timeouts=slow(len(wanted)))

    def grant(self, digests: Sequence[str]) -> None:
        """Pass on the locks whose requests the caller has deleted."""
        self._follow_up(partial(self._granter.grant, digests))

    def make_due(self, job_id: str) -> None:
        """Call this before a job's delay is ended early.

        Its worker would otherwise also end the delays of the lock's jobs that were due before it.
        """
        own = self._granter.call(rows.of_own_jobs, self._queue.engine, [job_id])
        self._granter.call(rows.make_due, own)

    def change_delays(self, ids: Collection[str], delay: float) -> None:
        """Let delayed jobs ask for their locks in ``delay`` seconds. With 0, grant free ones."""

        def write(cursor: Cursor) -> list[str]:
            own = rows.of_own_jobs(cursor, self._queue.engine, ids)
            delayed = [one for one in own if one.stage == Stage.DELAYED]
            if delay:
                rows.make_due(cursor, delayed, delay)
                return []
            rows.start_waiting(cursor, delayed)
            return [one.digest for one in delayed]

        self._granter.grant(self._granter.store.transact(write, timeouts=slow(len(ids))), new=ids)

    def acquire(self, job: LeasedJob, lock: Lock) -> bool:
        """Return whether a leased job may start. Otherwise, the caller must hold it."""
        self._has_leased_any = True
        return acquire(self._granter, job, lock)

    def give_up(self, job: LeasedJob) -> None:
        """Free the lock of a job that has acquired it, but will not start."""
        own = [one for one in self.requests([job.id]) if one.token == job.token]
        self._granter.call(rows.delete, own)
        self._granter.grant(one.digest for one in own)

    # Ending

    def may_free(self, outcome: Outcome) -> bool:
        """Return whether an outcome may affect a lock. Call this before it is recorded."""
        if (known := may_free_lock(outcome)) is not None:
            return known
        return self._has_leased_any or not self._queue.recorder.knows_job(outcome.token)

    def finished(self, outcomes: Sequence[Outcome], saved: Iterable[Outcome]) -> bool:
        """Pass on the locks of leases that have ended. ``saved`` has the accepted outcomes.

        Return False if the engine has already done all of that.
        """
        unsettled, digests = [], []
        for outcome in outcomes:
            if (left := self._queue.engine.lock_shortcuts.take_settled(outcome.token)) is None:
                unsettled.append(outcome)
            else:
                digests += left
        if digests:
            self._follow_up(partial(self._granter.grant, digests))
        if unsettled:
            self._follow_up(partial(self._free, unsettled, {one.token: one.kind for one in saved}))
        return bool(digests or unsettled)

    def _free(self, outcomes: Sequence[Outcome], kinds: dict[str, OutcomeKind]) -> None:
        store = self._granter.store
        # A TestCase's transaction never lets a job be archived.
        is_recorded = self._queue.engine.is_reliable and not in_test_case(store.connection)

        def is_freed(request: Request) -> bool:
            kind = kinds.get(request.token)
            # Until the job is archived, a loss in Redis would make it run again out of order.
            # review() couldn't free a request that doesn't name its store.
            if request.ordered and is_recorded and request.store is not None:
                return False
            return kind in _FINAL or not (kind in (None, OutcomeKind.RELEASE) or request.ordered)

        requests = self.requests([one.job_id for one in outcomes])
        delete = partial(rows.delete, requests=list(filter(is_freed, requests)))
        if store.dialect.serial and len(requests) > 1:  # It would commit each row separately.
            store.transact(delete)
        else:
            store.call(delete)
        kept = [one for one in requests if not is_freed(one)]
        self._granter.review([one for one in kept if kinds.get(one.token) in (None, *_FINAL)])
        triggered = sum(outcome.token in kinds for outcome in outcomes)
        self._granter.grant((one.digest for one in requests), triggered=triggered)

    def removed(self, ids: Sequence[str]) -> None:
        """Pass on the locks of jobs that were deleted, or have failed without an outcome."""
        if ids:
            self._follow_up(lambda: self._granter.grant(self._review(ids)))

    def purged(self, partition_key: str | None) -> None:
        self._follow_up(lambda: list(self.clear(partition_key)))

    def clear(self, partition_key: str | None) -> Iterator[dict[str, int]]:
        """Delete the requests of a tenant's ended jobs, or of all. Yield ``{}`` for each chunk."""
        after, digests = "", set()
        while page := self._granter.call(rows.jobs_after, self._queue.name, after, CHUNK_SIZE):
            *_, after = page
            if ids := [job_id for job_id, key in page.items() if partition_key in (None, key)]:
                digests |= self._review(ids)
                yield {}
        self._granter.grant(digests)

    def _review(self, ids: Sequence[str]) -> set[str]:
        digests: set[str] = set()
        for chunk in chunked(ids, CHUNK_SIZE):
            self._granter.review(requests := self.requests(chunk))
            digests.update(one.digest for one in requests)
        return digests

    def repair_after_commit(self) -> None:
        self._follow_up(self.repair)

    def repair(self) -> int:
        """Do what a crash or an older worker has left undone. Return how many jobs became ready."""
        granter, engine = self._granter, self._queue.engine
        count = restore(granter, engine.held_ids(sample=CHUNK_SIZE))
        if not self.has_requests():
            return count
        digests: set[str] = set()
        for stage, pages in _REPAIR_PAGES.items():
            # A short-lived process must not always check the same locks.
            start = self._repaired_up_to.get(stage) or secrets.token_hex(16)
            for page in islice(self.pages(stage, start), pages):
                digests.update(page)
                self._repaired_up_to[stage] = page[-1]
        for chunk in chunked(sorted(digests), rows.PAGE_SIZE):
            locks = self.of_locks(chunk).values()
            first = [one for found in locks for one in found if one.stage != Stage.WAITING]
            held = engine.held_jobs([one.id for one in first if one.stage == Stage.HOLDING])
            count += restore(granter, [job.id for job in held])
            for name, own in by_queue(first).items():
                granter.review(granter.call(rows.of_jobs, name, [one.id for one in own]))
            count += granter.grant(chunk, new=())
            self._log_other_store(locks)
        return count

    def _log_other_store(self, locks: Iterable[list[Request]]) -> None:
        """Log once that jobs are waiting for a holder that this store's workers cannot run."""
        contended = (found for found in locks if any(one.stage == Stage.WAITING for one in found))
        holders = (one for found in contended for one in found if one.is_holder)
        if not self._has_logged_other_store and (hint := self.other_store_hint(holders)):
            self._has_logged_other_store = True
            logger.warning("Jobs of queue %s are waiting for a lock. %s", self._queue.name, hint)

    # Reading

    def has_requests(self) -> bool:
        return bool(self._granter.call(rows.jobs_after, self._queue.name, "", 1))

    def requests(self, ids: Sequence[str]) -> list[Request]:
        """Return the requests of these jobs of the queue."""
        return self._granter.call(rows.of_jobs, self._queue.name, ids)

    def of_locks(self, digests: Sequence[str]) -> dict[str, list[Request]]:
        """Return each lock's holders and first other requests, from all queues."""
        return self._granter.call(rows.of_locks, digests)

    def pages(self, stage: Stage, start: str = "") -> Iterator[list[str]]:
        """Yield the locks that have a request at this stage, wrapping around at ``start``."""
        for first, end in ((start, "~"), ("", start)):
            after = first
            while after < end and (
                page := self._granter.call(rows.digests_after, self._queue.name, stage, after)
            ):
                yield page
                after = page[-1]


def acquire(granter: Granter, job: LeasedJob, lock: Lock) -> bool:
    """Return whether the job may start. If not, it has a waiting request, and must be held."""
    digest = lock.digest(job.partition_key)
    if granter.queue.engine.lock_shortcuts.take_acquired(job.token) == digest:
        return True
    while True:  # This only repeats if the request has moved on meanwhile.
        own = _own_request(granter, job, digest)
        if own is None:
            granter.call(rows.add, granter.queue.engine, [_new_request(job, lock)])
        elif own.stage == Stage.DELAYED:
            granter.store.transact(partial(rows.end_delays, last=own))
            continue
        if own is None or not own.is_holder:
            granter.grant([digest])
            if (own := _own_request(granter, job, digest)) is None:
                return False  # The lease was lost, and the job has ended.
        if own.is_holder and (own.token or _is_within_limits(granter, digest)):
            if granter.call(rows.start, own, job.token):
                return True
        elif granter.call(rows.keep_waiting, own):
            return False


def _new_request(job: LeasedJob, lock: Lock) -> NewRequest:
    """Build a request. A retry lends no priority, or an inherited one could circulate for ever."""
    request = NewRequest.of(job, lock)
    return request if job.ready_at == job.enqueued_at else request._replace(priority=MIN_PRIORITY)


def _own_request(granter: Granter, job: LeasedJob, digest: str) -> Request | None:
    """Return a job's most advanced request, and delete any others that have its id."""
    requests = granter.call(rows.of_own_jobs, granter.queue.engine, [job.id])
    own = next((one for one in requests if one.digest == digest), None)
    if others := [one for one in requests if one != own]:
        granter.call(rows.delete, others)
        granter.grant(one.digest for one in others)
    return own


def _is_within_limits(granter: Granter, digest: str) -> bool:
    """Return False if a race has granted a lock to jobs whose different limits conflict."""
    requests = granter.call(rows.of_locks, [digest]).get(digest, [])
    holders = [one for one in requests if one.is_holder]
    return all(len(holders) <= one.lock_limit for one in holders)
