"""Delete claimed rows once their jobs are stored or cancelled, and update locks and batches."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.job import MatchedId, NewJob
from vtrr_django.domain.job.batch_status import BATCH_MARK, batches_of
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.lookups import Lookup, rows_of_all
from vtrr_django.engines.shared.members import Members
from vtrr_django.engines.shared.running_jobs import RunningJobs
from vtrr_django.engines.shared.unsent import Unsent, UnsentRows
from vtrr_django.enqueuing.base import BaseQueue
from vtrr_django.enqueuing.insertion import Insertion
from vtrr_django.models.tables import COMPLETED, FAILED, RESULT
from vtrr_django.unique.merging import join


def complete(sent: Insertion, claim: str, unsent: Sequence[Unsent]) -> None:
    """Delete a claim's rows after ``sent`` was written. Their other jobs needed no sending."""
    queue, engine = sent.queue, sent.engine
    rows = UnsentRows(queue.name)
    replacements = {
        job.id: _replacement(job, stored_id)
        for job, stored_id in zip(sent.jobs, sent.stored_ids, strict=True)
        if stored_id != job.id
    }
    merges = [
        (one, into) for one in unsent if one.is_original and (into := replacements.get(one.id))
    ]
    if merges:
        RunningJobs(engine, rows.store).record_merges(merges)
    members = [one.job for one in unsent if BATCH_MARK in one.job.payload]
    _join_batches(sent, members, replacements)
    locked = [one.job.id for one in unsent if stored_lock(one.job.payload)]
    moved = {job.id: replacements[job.id] for job in members if job.id in replacements}
    _delete(queue, claim, [*locked, *(job.id for job in members)], moved=moved)
    if locked:  # Announcing the new jobs grants their locks.
        new = {job.id for job in sent.new_jobs}
        queue.locks.removed([job_id for job_id in locked if job_id not in new])


def discard(queue: BaseQueue, claim: str, ids: Sequence[str], stored: Collection[str] = ()) -> None:
    """Delete a claim's rows without sending them. Their jobs are cancelled, unless ``stored``."""
    _delete(queue, claim, ids, cancelled=[job_id for job_id in ids if job_id not in stored])
    queue.locks.removed(ids)


def already_stored(engine: Engine, ids: Sequence[str]) -> set[str]:
    """Return the jobs that are live or in the history, as after their sender has failed."""
    engine.finish_enqueues()
    found = engine.live_ids(ids)
    engine.archive(sys.maxsize)  # Any that had ended by then are now in the history.
    rest = [job_id for job_id in ids if job_id not in found]
    lookups = [(Lookup(table, "id", "id"), rest) for table in (COMPLETED, FAILED, RESULT)]
    read = partial(rows_of_all, queue=engine.name, lookups=lookups)
    return found.union(job_id for (job_id,) in Store(engine.config.database).call(read))


def _replacement(job: NewJob, stored_id: str) -> str | None:
    """Return the id of the job that does a duplicate's work, or None if it is another task's."""
    is_foreign = isinstance(stored_id, MatchedId) and stored_id.task_name != job.task_name
    return None if is_foreign else str(stored_id)


def _join_batches(
    sent: Insertion, members: Sequence[NewJob], replacements: Mapping[str, str | None]
) -> None:
    """Add their batches to the jobs that had these members' ids or ``msg_id`` values already."""
    requests = defaultdict(list)
    for job in members:
        if job.given_id or job.id in replacements:
            sent.engine.changed_batches.update(batches_of(job.payload))  # That job may have ended.
            target = replacements.get(job.id, job.id)
            if target == job.id or (target and not is_unique(job.msg_id)):
                requests[target].append(job._replace(msg_id=None))
    join(sent.engine, requests)


def _delete(
    queue: BaseQueue,
    claim: str,
    ids: Collection[str],
    *,
    moved: Mapping[str, str | None] | None = None,
    cancelled: Sequence[str] = (),
) -> None:
    """Delete a claim's rows. ``ids`` has at least the jobs with a lock or a batch."""
    rows, engine = UnsentRows(queue.name), queue.engine
    members = Members(queue.name, rows.store.alias, engine.changed_batches)

    def write(cursor: Cursor) -> None:
        rows.hand_over(cursor, ids, engine.store_id)
        members.replace(cursor, moved or {})
        members.remove(cursor, cancelled)
        rows.delete(cursor, claim)

    if ids:
        rows.store.transact(write, timeouts=slow(len(ids)))
    else:
        rows.store.call(partial(rows.delete, claim=claim))
