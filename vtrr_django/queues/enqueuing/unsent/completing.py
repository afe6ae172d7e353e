"""Update records, locks and batches once the jobs of some records have been pushed."""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from functools import partial

from vtrr_django.db.cursor import MAX_KEYS, Cursor
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import slow
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job import MatchedId, NewJob
from vtrr_django.domain.job.batch_status import BATCH_MARK, batches_of
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.domain.job.receipts import Fate
from vtrr_django.domain.job.stores import UNSENT_STORE
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.lookups import Lookup, list_seqs, rows_of_all
from vtrr_django.engines.shared.members import Members
from vtrr_django.engines.shared.record_format import Record
from vtrr_django.engines.shared.running_jobs import RunningJobs
from vtrr_django.models.batches import MEMBER
from vtrr_django.models.tables import COMPLETED, FAILED, LOCK, RESULT
from vtrr_django.queues.enqueuing.insertion import Insertion
from vtrr_django.queues.limits.unsent import job_records, redis_records
from vtrr_django.queues.unique.merging import join


def complete(sent: Insertion, records: Sequence[Record], *, were_returned: bool = True) -> None:
    """Call this after ``sent`` was written. The records' other jobs needed no sending.

    ``were_returned`` is whether a caller has the records' ids. For plain jobs, this does nothing.
    """
    queue, engine = sent.queue, sent.engine
    pairs = list(zip(sent.jobs, sent.stored_ids, strict=True))
    replacements = {job.id: str(at) for job, at in pairs if at != job.id}
    if replacements and were_returned:
        _record_merges(engine, records, replacements)
    members = [one.job for one in records if BATCH_MARK in one.job.payload]
    _join_batches(sent, members, replacements)
    locked = [one.job.id for one in records if stored_lock(one.job.payload)]
    member_ids = [job.id for job in members]
    if count := len(locked) + len(members):
        moved = {job.id: replacements[job.id] for job in members if job.id in replacements}
        store = Store(engine.config.database)
        store.transact(partial(_hand_over, engine, locked, member_ids, moved), timeouts=slow(count))
    new = {(job.id, job.receipt) for job, at in pairs if at == job.id and type(at) is not MatchedId}
    _update_records(engine, records, new)
    if locked:  # Announcing the new jobs grants their locks.
        queue.locks.removed(sorted({*locked} - {job_id for job_id, _ in new}))


def already_stored(engine: Engine, ids: Sequence[str]) -> set[str]:
    """Return the jobs that are live or in the history, as after their sender has failed."""
    if not ids:
        return set()
    engine.finish_enqueues()
    found = engine.live_ids(ids)
    engine.archive(sys.maxsize)  # Any that had ended by then are now in the history.
    rest = [job_id for job_id in ids if job_id not in found]
    lookups = [(Lookup(table, "id", "id"), rest) for table in (COMPLETED, FAILED, RESULT)]
    read = partial(rows_of_all, queue=engine.name, lookups=lookups)
    return found.union(job_id for (job_id,) in Store(engine.config.database).call(read))


def _record_merges(
    engine: Engine, records: Sequence[Record], replacements: Mapping[str, str]
) -> None:
    """Let ``find()`` follow the ids that callers have, if their jobs were duplicates."""
    merges = [
        (one.job, into) for one in records if one.is_original and (into := replacements.get(one.id))
    ]
    if merges:
        RunningJobs(engine, Store(engine.config.database)).record_merges(merges)


def _join_batches(
    sent: Insertion, members: Sequence[NewJob], replacements: Mapping[str, str]
) -> None:
    """Add their batches to the jobs that had these members' ids or ``msg_id`` values already."""
    requests = defaultdict(list)
    for job in members:
        if job.given_id or job.id in replacements:
            sent.engine.changed_batches.update(batches_of(job.payload))  # That job may have ended.
            target = replacements.get(job.id, job.id)
            if target == job.id or not is_unique(job.msg_id):
                requests[target].append(job._replace(msg_id=None))
    join(sent.engine, requests)


def _hand_over(
    engine: Engine,
    locked: Collection[str],
    members: Collection[str],
    moved: Mapping[str, str],
    cursor: Cursor,
) -> None:
    """Assign these jobs' lock requests and batch memberships to the engine's store."""
    for table, column, key, ids in ((LOCK, "id", "seq", locked), (MEMBER, "job_id", "id", members)):
        lookup = Lookup(table, column, key, f" AND store = '{UNSENT_STORE}'")
        keys = sorted(value for (value,) in lookup.rows(cursor, engine.name, ids))
        for chunk in chunked(keys, MAX_KEYS):
            cursor.run(
                f"UPDATE {table}{cursor.dialect.using('PRIMARY')} SET store = %s "  # noqa: S608
                f"WHERE {key} IN ({list_seqs(chunk)})",
                [engine.store_id],
            )
    Members(engine.name, engine.config.database, engine.changed_batches).replace(cursor, moved)


def _update_records(
    engine: Engine, records: Sequence[Record], new: Collection[tuple[str, str]]
) -> None:
    """Delete the records of duplicates. A queue in the database needs none of them."""
    rows = job_records(engine)
    if (redis := redis_records(engine)) is None:
        rows.delete_now([one.name for one in records])
        return
    others = []
    for one in records:
        if (one.job.id, one.job.receipt) not in new:
            others.append(one.name)
        elif not one.is_original:  # The unique job that it was expected to join had started.
            rows.update_named([one.name], msg_id=one.job.msg_id)
    # The job that one seems to repeat may be its own, if another process has pushed that.
    fates = zip(others, redis.receipts.read(others), strict=True)
    rows.delete_now([name for name, fate in fates if fate is Fate.MISSING])
