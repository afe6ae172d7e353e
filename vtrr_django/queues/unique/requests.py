"""Enqueue unique jobs without losing a request or waiting for another transaction.

In a transaction that could block other connections, each request is stored as a draft (a job with a
temporary key). An identical waiting job is not enough: it may start before the commit, or belong to
a rolled-back request.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple
from uuid import uuid4

from django.db import connections
from django.db.backends.base.base import BaseDatabaseWrapper

from vtrr_django.db.store import in_transaction, is_manual
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.merging import StoredJob
from vtrr_django.domain.job.unique_keys import draft_key, is_unique, next_key
from vtrr_django.engines.base import Engine
from vtrr_django.queues.unique.drafts import Drafts, duplicates, needs_drafts, open_drafts
from vtrr_django.queues.unique.merging import join, settle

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


class _Key(NamedTuple):
    """What the store holds for one unique key.

    Attributes:
        temporary: The ``msg_id`` that this transaction's draft has until the commit.
        existing: The job outside this transaction into which that draft will probably be merged.
        draft: The draft, if an earlier call has stored it.
    """

    temporary: str
    existing: StoredJob | None
    draft: StoredJob | None


def _store_drafts(
    engine: Engine, jobs: Sequence[NewJob], shares: Mapping[str, float]
) -> tuple[list[str], list[str]]:
    """Store unique jobs under temporary keys, and predict the ids that they have after the commit.

    The other jobs are stored as they are. The result is that of :func:`store_requests`.
    """
    drafts = open_drafts(engine) or Drafts(engine, settle)
    keys = _find_keys(engine, jobs, drafts.name)
    if known_ids := _ids_if_already_drafted(jobs, keys):
        return known_ids

    # A job whose own id is already stored is a duplicate of that job, and becomes no draft.
    by_id = [job._replace(msg_id=None) for job in jobs if job.given_id and job.msg_id in keys]
    taken_ids = set(engine.duplicates(by_id))
    stored_ids = _store_or_join(engine, [_as_draft(job, keys) for job in jobs], shares)

    predicted_ids = []
    for job, stored_id in zip(jobs, stored_ids, strict=True):
        key = keys.get(job.msg_id)
        if key is None or job.id in taken_ids:
            predicted_ids.append(stored_id)
        elif key.existing is None:
            drafts.add_new(stored_id)
            predicted_ids.append(stored_id)
        else:
            drafts.add_duplicate(stored_id, job.partition_key)
            predicted_ids.append(key.existing.id)
    return predicted_ids, stored_ids


def _find_keys(engine: Engine, jobs: Sequence[NewJob], suffix: str) -> dict[str | None, _Key]:
    """Look up the unique jobs' keys. This transaction's temporary keys end with ``suffix``."""
    keys = {str(job.msg_id) for job in jobs if is_unique(job.msg_id)}
    temporary = {key: draft_key(key, suffix) for key in keys}
    stored = engine.read_jobs(msg_ids=[*keys, *map(next_key, keys), *temporary.values()])
    joinable = {job.msg_id: job for job in stored if not job.is_closed}
    commits_manually = is_manual(connections[str(engine.transaction_alias)])
    new_suffix = uuid4().hex

    found: dict[str | None, _Key] = {}
    for key in keys:
        # While a stopped or expired job has the key, its successor has next_key().
        existing = joinable.get(key) or joinable.get(next_key(key))
        draft = joinable.get(temporary[key])
        if draft and commits_manually:
            # We don't see such commits, so the draft may be that of an earlier transaction.
            found[key] = _Key(draft_key(key, new_suffix), existing or draft, None)
        else:
            found[key] = _Key(temporary[key], existing, draft)
    return found


def _ids_if_already_drafted(
    jobs: Sequence[NewJob], keys: Mapping[str | None, _Key]
) -> tuple[list[str], list[str]] | None:
    """Return both kinds of ids for a single request that would not change an earlier draft.

    This saves queries for an import that repeats the same call for each of its rows.
    """
    job = jobs[0]
    if len(jobs) > 1 or job.given_id:
        return None
    key = keys[job.msg_id]
    if key.draft is None or not key.draft.covers(job):
        return None
    return [(key.existing or key.draft).id], [key.draft.id]


def _as_draft(job: NewJob, keys: Mapping[str | None, _Key]) -> NewJob:
    key = keys.get(job.msg_id)
    return job if key is None else job._replace(msg_id=key.temporary)


def _store_or_join(
    engine: Engine, jobs: Sequence[NewJob], shares: Mapping[str, float]
) -> list[str]:
    """Store jobs, or merge unique ones into identical jobs, retrying on conflict. Return ids."""
    ids, attempt = engine.enqueue(jobs, shares), 0
    pending = dict(enumerate(jobs))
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
