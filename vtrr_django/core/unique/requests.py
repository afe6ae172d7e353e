"""Enqueue unique jobs without losing a request or waiting for another transaction.

In a transaction that could block other connections, each request is stored as a draft (a job with a
temporary key). An identical waiting job is not enough: it may start before the commit, or belong to
a rolled-back request.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final
from uuid import uuid4

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.core.unique.merging import join, settle
from vtrr_django.db.store import in_transaction, is_manual
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.unique_keys import draft_key, is_unique, next_key
from vtrr_django.engines.base import Engine
from vtrr_django.limits.unique_drafts import Drafts, duplicates, needs_drafts, open_drafts

_ATTEMPTS: Final = 3
"""How many jobs a request tries to join before it becomes a draft."""


def store_requests(
    engine: Engine, jobs: Sequence[NewJob], shares: Mapping[str, float]
) -> tuple[list[str], list[str]]:
    """Store jobs, merging unique ones into identical existing jobs. ``shares`` are by tenant.

    Return (ids for the caller, ids in the store). They differ for a duplicate merged on commit.
    """
    if not needs_drafts(engine):
        ids = _store_or_join(engine, jobs, shares)
        return ids, ids
    return _store_drafts(engine, jobs, shares)


def _store_drafts(
    engine: Engine, jobs: Sequence[NewJob], shares: Mapping[str, float]
) -> tuple[list[str], list[str]]:
    drafts = open_drafts(engine) or Drafts(engine, settle)
    keys = {str(job.msg_id) for job in jobs if is_unique(job.msg_id)}
    own = {key: draft_key(key, drafts.name) for key in keys}
    found = engine.read_jobs(msg_ids=[*keys, *map(next_key, keys), *own.values()])
    holders = {job.msg_id: job for job in found if not job.is_closed}
    existing = {key: holders.get(key) or holders.get(next_key(key)) for key in keys}
    if is_manual(connections[str(engine.transaction_alias)]):  # Its drafts may be committed.
        name = uuid4().hex
        for key in [key for key in keys if own[key] in holders]:
            existing[key], own[key] = existing[key] or holders[own[key]], draft_key(key, name)
    elif len(jobs) == 1 and not jobs[0].given_id:  # An import repeats such a call for each row.
        [key] = keys
        if (earlier := holders.get(own[key])) and earlier.covers(jobs[0]):
            return [(existing[key] or earlier).id], [earlier.id]
    given = [job._replace(msg_id=None) for job in jobs if job.given_id and job.msg_id in keys]
    repeated = set(engine.duplicates(given))
    new = [job._replace(msg_id=own.get(str(job.msg_id), job.msg_id)) for job in jobs]
    stored = _store_or_join(engine, new, shares)
    ids = list(stored)
    for index, job in enumerate(jobs):
        if job.msg_id in keys and job.id not in repeated:
            draft, other = stored[index], existing[str(job.msg_id)]
            drafts.repeats[job.partition_key] += other is not None and draft not in drafts.ids
            drafts.ids[draft] = other is None or drafts.ids.get(draft, False)
            ids[index] = draft if other is None else other.id
    return ids, stored


def _store_or_join(
    engine: Engine, jobs: Sequence[NewJob], shares: Mapping[str, float]
) -> list[str]:
    """Store jobs, or merge unique ones into identical jobs, retrying on conflict. Return ids."""
    ids, attempt = engine.enqueue(jobs, shares), 0
    pending = dict(enumerate(jobs)) if engine.merges_jobs else {}
    while pending := {i: j for i, j in pending.items() if ids[i] != j.id and is_unique(j.msg_id)}:
        requests = defaultdict(list)
        for index, job in pending.items():
            requests[ids[index]].append(job)
        refused, attempt, name = join(engine, requests), attempt + 1, uuid4().hex
        pending = {index: job for index, job in pending.items() if ids[index] in refused}
        for index, job in pending.items():
            if attempt >= _ATTEMPTS:
                pending[index] = job._replace(msg_id=draft_key(str(job.msg_id), name))
            elif refused[ids[index]]:
                pending[index] = job._replace(msg_id=next_key(str(job.msg_id)))
        again = engine.enqueue(list(pending.values()), shares) if pending else []
        for index, job_id in zip(pending, again, strict=True):
            ids[index] = job_id
    return ids


class CommittedRequests:
    """The unique jobs that a transaction's ``on_commit`` callbacks have handled.

    A worker can start a job between two callbacks, and the second must not enqueue it again.
    """

    def __init__(self) -> None:
        self._handled: set[tuple[str, str | None]] = set()

    @classmethod
    def of(cls, connection: BaseDatabaseWrapper) -> CommittedRequests:
        commit: CommittedRequests | None = vars(connection).get("vtrr_commit")
        if commit is None or commit._handled:  # Only an earlier commit can have filled it.
            commit = vars(connection)["vtrr_commit"] = cls()
        return commit

    def unhandled(self, queue: str, jobs: Sequence[NewJob]) -> list[NewJob]:
        """Return the jobs, without the unique ones that an earlier call has returned."""
        rest = [job for job in jobs if (queue, job.msg_id) not in self._handled]
        self._handled.update((queue, job.msg_id) for job in rest if is_unique(job.msg_id))
        return rest


def repeat_after_commit(
    engine: Engine,
    jobs: Sequence[NewJob],
    ids: Sequence[str],
    store: Callable[[Sequence[NewJob]], object],
) -> None:
    """After the caller's commit, ``store`` each unique duplicate whose existing job has started."""
    unique = [job for job in jobs if is_unique(job.msg_id)]
    stored = {job.msg_id for job, job_id in zip(jobs, ids, strict=True) if job.id == job_id}

    def repeat(commit: CommittedRequests) -> None:
        merged = [job for job in commit.unhandled(engine.name, unique) if job.msg_id not in stored]
        found = zip(merged, duplicates(engine, merged), strict=True) if merged else ()
        if missing := [job for job, job_id in found if job_id is None]:
            store(missing)

    for connection in connections.all(initialized_only=True) if unique else ():
        has_drafts = connection.alias == engine.transaction_alias and needs_drafts(engine)
        if in_transaction(connection) and not has_drafts:
            after_commit(connection.alias, partial(repeat, CommittedRequests.of(connection)))
