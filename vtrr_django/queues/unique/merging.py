"""Merge requests for a unique job, and its drafts (copies with temporary keys), into one job.

Jobs are only changed if they are still as they were read, so no lock is held in between. A failed
merge leaves a duplicate, and never loses a request.
"""

from __future__ import annotations

import time
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from datetime import datetime
from functools import partial
from itertools import compress
from typing import Final

from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.merging import Change, StoredJob, UniqueRequest
from vtrr_django.domain.job.unique_keys import (
    RUNNING,
    WAITING,
    draft_key,
    is_draft,
    is_unique,
    next_key,
    request_key,
)
from vtrr_django.domain.payloads.payload import load_options
from vtrr_django.engines.base import Engine
from vtrr_django.queues.unique.drafts import needs_drafts

PAGE_SIZE: Final = 100

PAUSES: Final = (0.0, 0.0, 0.002, 0.01, 0.05)
"""The seconds before each attempt to change jobs."""


def apply(engine: Engine, plan: Callable[[], list[Change]]) -> bool:
    """Apply the changes that ``plan()`` returns, retrying on conflict. Return whether it worked."""
    for pause in PAUSES:
        if pause:
            time.sleep(pause)
        done = engine.change_jobs(changes) if (changes := plan()) else []
        absorbed = [job for change in compress(changes, done) for job in change.absorbs]
        engine.on_removed([job.id for job in absorbed if stored_lock(job.payload)])
        if all(done):
            return True
    return False


def set_options(engine: Engine, job_id: str, options: Mapping[str, object]) -> None:
    """Change the payload options of a waiting or running job, for its later leases."""
    apply(engine, lambda: [job.change(options) for job in engine.read_jobs([job_id])])


def join(engine: Engine, requests: Mapping[str, Sequence[NewJob]]) -> dict[str, bool]:
    """Merge new duplicates into existing jobs. ``requests`` lists them by the existing job's id.

    Return the ids for which that failed, each mapped to whether its job was stopped or has expired.
    """
    refused: dict[str, bool] = {}
    for ids in chunked(list(requests), PAGE_SIZE):
        refused |= _join(engine, {job_id: requests[job_id] for job_id in ids})
    return refused


def _join(engine: Engine, requests: Mapping[str, Sequence[NewJob]]) -> dict[str, bool]:
    refused: dict[str, bool] = {}
    changes: list[Change] = []
    made_at: datetime | None = None

    def plan() -> list[Change]:
        nonlocal made_at
        refused.update(dict.fromkeys(requests, False))
        changes.clear()
        for job in engine.read_jobs(list(requests)):
            made_at, key = made_at or job.read_at, requests[job.id][0].msg_id
            if is_unique(key) and (key != job.msg_id or job.is_closed):
                refused[job.id] = key == job.msg_id
                continue
            del refused[job.id]
            new = [UniqueRequest(load_options(one.payload), made_at) for one in requests[job.id]]
            if options := job.serving(new):
                changes.append(job.change(options))
        return changes

    if not apply(engine, plan):
        refused.update((change.job.id, False) for change in changes)
    return refused


def settle(engine: Engine, drafts: Mapping[str, bool], *, starting: str = "") -> None:
    """Give unique jobs their real ``msg_id`` for a temporary one, or merge them if it is taken.

    ``drafts`` maps their ids to whether an enqueue returned that id, so ``find()`` must resolve it.
    Leased jobs are skipped, except ``starting``, the id of the one this worker is about to start.
    """
    for ids in chunked(list(drafts), PAGE_SIZE):
        apply(engine, partial(_settlements, engine, ids, drafts, starting))


def settle_requeued(engine: Engine, jobs: Sequence[NewJob]) -> None:
    """After the commit, restore requeued unique jobs' ``msg_id``, or merge them if it is taken."""
    if drafts := {job.id: True for job in jobs if is_draft(job.msg_id)}:
        alias = engine.transaction_alias if needs_drafts(engine) else None
        after_commit(alias, lambda: settle(engine, drafts))


def _settlements(
    engine: Engine, ids: Sequence[str], is_known: Mapping[str, bool], starting: str
) -> list[Change]:
    groups = defaultdict(list)
    for job in sorted(engine.read_jobs(ids), key=lambda job: (job.id != starting, job.enqueued_at)):
        if is_draft(job.msg_id) and not job.is_closed and (job.id == starting or not job.is_leased):
            key = request_key(str(job.msg_id))
            # A requeued job that resumes would not do all the work of a new request.
            groups[key.replace(WAITING, RUNNING) if job.has_steps else key].append(job)
    holders = {
        job.msg_id: job for job in engine.read_jobs(msg_ids=[*groups, *map(next_key, groups)])
    }
    for key in groups:
        if (holder := holders.get(key)) and holder.is_closed and not holder.is_leased:
            engine.change_jobs([holders.pop(key).change(msg_id=draft_key(key))])  # It will fail.
    changes = [one for key in groups if (one := _settlement(key, groups[key], holders))]
    record_merged_ids(engine, changes, is_known)
    return changes


def _settlement(
    key: str, drafts: Sequence[StoredJob], holders: Mapping[str | None, StoredJob]
) -> Change | None:
    if key in holders and holders[key].is_closed:
        key = next_key(key)
    target = holders.get(key, drafts[0])
    others = [job for job in drafts if job.id != target.id and not job.is_leased]
    if target.is_closed or (target.msg_id == key and not others):
        return None
    options = target.serving([job.request for job in others])
    return target.change(options, msg_id=key, absorbs=others)


def record_merged_ids(
    engine: Engine, changes: Sequence[Change], is_known: Mapping[str, bool]
) -> None:
    """Record which job replaces each duplicate that ``changes`` delete, for ``find()``.

    ``is_known`` maps each duplicate's id to whether a caller was given it. Others are skipped.
    """
    from vtrr_django.engines.shared.running_jobs import RunningJobs  # noqa: PLC0415 - it imports models

    merges = [(job, one.job.id) for one in changes for job in one.absorbs if is_known[job.id]]
    if merges:
        RunningJobs(engine, Store(engine.config.database)).record_merges(merges)
