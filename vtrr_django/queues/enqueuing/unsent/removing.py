"""Remove the jobs that only have a record. Do that before deleting the jobs that are in Redis."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Sequence
from datetime import datetime
from functools import partial

from vtrr_django.db.cursor import MAX_KEYS
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.receipts import Fate
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared.members import Members
from vtrr_django.engines.shared.record_format import Row
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models.records import REMOVED
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.enqueuing.unsent.completing import already_stored
from vtrr_django.queues.limits.availability import guard
from vtrr_django.queues.limits.pending import pending_jobs
from vtrr_django.queues.limits.unsent import job_records, redis_records


def remove_ids(queue: BaseQueue, ids: Sequence[str]) -> Iterator[list[str]]:
    """Remove those of these jobs that are unsent, in chunks, and yield their ids.

    While Redis is down, that only works for the jobs whose push is known not to have succeeded.
    """
    records = job_records(queue.engine)
    records.store.lock_for_writing()
    for chunk in chunked(ids, MAX_KEYS):
        yield _remove(queue, records.find(chunk, with_repeats=True))


def remove_all(
    queue: BaseQueue,
    partition_key: str | None,
    tasks: Collection[str] = (),
    covers: Callable[[str, datetime], bool] = lambda job_id, enqueued_at: True,
) -> Iterator[list[str]]:
    """Like :func:`remove_ids`, for a tenant's jobs or for all, optionally only of some tasks."""
    records = job_records(queue.engine)
    records.store.lock_for_writing()
    found = records.read(records.of(partition_key, tasks).values_list("seq", "id", "created_at"))
    seqs = [seq for seq, job_id, at in found if covers(job_id, at)]
    for chunk in chunked(sorted(seqs), MAX_KEYS):
        yield _remove(queue, records.at(chunk, with_payloads=False))


def _remove(queue: BaseQueue, rows: Sequence[Row]) -> list[str]:
    engine = queue.engine
    if not rows:
        return []
    try:
        with guard(engine):
            removed = _withdraw(engine, rows)
            ids = [row.id for row in removed]
            # If ids can be used again, a finished job may be an earlier one.
            reuses_ids = engine.config.rerun_finished_ids
            stored = engine.live_ids(ids) if reuses_ids else already_stored(engine, ids)
    except StoreUnavailable:
        removed, stored = _mark_removed(engine, rows), set()
    if cancelled := [row.id for row in removed if row.id not in stored]:
        members = Members(queue.name, engine.config.database, engine.changed_batches)
        Store(members.alias).transact(partial(members.remove, ids=cancelled))
        queue.locks.removed(cancelled)
    return [row.id for row in removed if row.id not in stored and row.returned_id == row.id]


def _withdraw(engine: Engine, rows: Sequence[Row]) -> list[Row]:
    """Delete and return the rows whose jobs the store lacks. Redis then refuses their pushes."""
    if (redis := redis_records(engine)) is None:
        left = [row for row in rows if row.was_left]
        job_records(engine).delete_now([row.name for row in left])
        return left
    with redis.receipts.removing() as addresses:
        own = [row for row in rows if any(map(row.is_for, addresses))]
        fates = zip(own, redis.receipts.check([row.name for row in own], "close"), strict=True)
        return [row for row, fate in fates if fate is Fate.MISSING]


def _mark_removed(engine: Engine, rows: Sequence[Row]) -> list[Row]:
    """Erase the jobs' data, but keep their names, because a push that failed can still arrive."""
    uncommitted = {job.id for job in pending_jobs(engine.name).jobs}
    left = [row for row in rows if row.was_left or row.returned_id in uncommitted]
    values = {"stage": REMOVED, "msg_id": None, "details": "", "payload": ""}
    if left:
        job_records(engine).update_named([row.name for row in left], **values)
    return left
