"""Decide whether a leased job has its lock, and may therefore start."""

from __future__ import annotations

from functools import partial

from vtrr_django.domain.job import LeasedJob
from vtrr_django.domain.job.locks import Lock, Request, Stage
from vtrr_django.domain.values import MIN_PRIORITY
from vtrr_django.engines.shared.lock_requests import NewRequest
from vtrr_django.locks import rows
from vtrr_django.locks.granting import Granter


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
