"""Recreate requests after Redis has lost writes, as when it restarts from a snapshot.

The database then remembers grants that Redis doesn't. A held job is *lost* if it has no request, or
one that says that it was made ready. Those jobs get their locks again, in their original order.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from typing import Final

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.fields import to_microseconds
from vtrr_django.db.store import Conflict
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import JobInfo
from vtrr_django.domain.job.locks import Request, Stage, stored_lock
from vtrr_django.domain.job.states import State
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.queues.locks import rows
from vtrr_django.queues.locks.granting import Granter

_EARLIER: Final = 2**52
"""Makes a time negative, so that a request with that ``due_at`` precedes the other waiting ones."""


def restore(granter: Granter, ids: Sequence[str]) -> int:
    """Recreate all lost requests if these jobs have one. Return how many jobs became ready."""
    engine = granter.queue.engine
    if not (ids and _lost(granter, ids, granter.call(rows.of_own_jobs, engine, ids))):
        return 0
    held = engine.held_ids()
    requests: list[Request] = granter.call(rows.of_own_jobs, engine, held)
    lost = _lost(granter, held, requests)
    new = {one.id: one for one in (*lost, *_predecessors(granter, lost, requests))}
    old = [one for one in requests if one.id in new]

    def replace(cursor: Cursor) -> None:
        current_period(cursor, engine.name, cursor.dialect.lock_wait)  # Workers take turns.
        # A lock that has changed meanwhile is left for the next repair.
        changed = {one.digest for one in {*old} ^ {*rows.of_own_jobs(cursor, engine, new)}}
        for stage in Stage:
            same = [one for one in old if one.stage == stage and one.digest not in changed]
            if rows.delete(cursor, same, stage) != len(same):
                raise Conflict("A lock was granted while it was being restored.")
        rows.add(cursor, engine, [one for one in new.values() if one.digest not in changed])

    granter.store.transact(replace, timeouts=slow(len(new)))
    return granter.grant(one.digest for one in lost)


def _lost(granter: Granter, ids: Sequence[str], requests: Sequence[Request]) -> list[NewRequest]:
    """Build new requests for the lost jobs. ``requests`` must be read before the jobs are."""
    waiting = {one.id for one in requests if one.stage in (Stage.WAITING, Stage.GRANTED)}
    return list(_of_held(granter, [job_id for job_id in ids if job_id not in waiting]))


def _predecessors(
    granter: Granter, lost: Collection[NewRequest], requests: Sequence[Request]
) -> list[NewRequest]:
    """Return requests for the jobs that had the same locks when the snapshot was taken.

    Such a job is ready or leased without a request, or has since gone behind the waiting jobs.
    """
    engine = granter.queue.engine
    latest = {one.digest: _time(one) for one in sorted(lost, key=_time)}
    found = list(_of_held(granter, [one.id for one in requests if one.digest in latest]))
    for key in {one.partition_key for one in lost}:
        for state in (State.READY, State.LEASED):
            jobs = engine.jobs(state, partition_key=key, limit=rows.PAGE_SIZE).jobs
            known = {one.id for one in granter.call(rows.of_own_jobs, engine, [j.id for j in jobs])}
            found += _requests([job for job in jobs if job.id not in known])
    return [one for one in found if one.digest in latest and _time(one) < latest[one.digest]]


def _of_held(granter: Granter, ids: Sequence[str]) -> Iterator[NewRequest]:
    for chunk in chunked(ids, rows.PAGE_SIZE):
        yield from _requests(granter.queue.engine.held_jobs(chunk))


def _requests(jobs: Sequence[JobInfo]) -> Iterator[NewRequest]:
    for job in jobs:
        if (lock := stored_lock(job.payload)) and job.enqueued_at:
            due_at = to_microseconds(job.enqueued_at) - _EARLIER
            yield NewRequest.of(job, lock)._replace(due_at=due_at)


def _time(request: NewRequest) -> int:
    return request.due_at or 0
