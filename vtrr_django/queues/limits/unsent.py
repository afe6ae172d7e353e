"""Count backlogs and find duplicates. With ``RELIABLE_ENQUEUE``, this also works without Redis."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, cast

from django.db import DEFAULT_DB_ALIAS

from vtrr_django.db.store import Store
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.receipts import Fate
from vtrr_django.domain.job.unique_keys import is_unique
from vtrr_django.engines.base import Engine
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.queues.limits.availability import call_briefly, guard
from vtrr_django.queues.unique.drafts import duplicates

if TYPE_CHECKING:
    from vtrr_django.engines.redis.records import RedisRecords
    from vtrr_django.engines.shared.record_format import Row
    from vtrr_django.engines.shared.records import JobRecords


def has_records(engine: Engine) -> bool:
    """Return whether a queue may have job records, if only from before its settings changed."""
    return engine.is_reliable or engine.config.database == DEFAULT_DB_ALIAS


def redis_records(engine: Engine) -> RedisRecords | None:
    """Return what keeps a Redis queue and its records in step, or None for another engine."""
    return cast("RedisRecords | None", engine.records)


def job_records(engine: Engine) -> JobRecords:
    """Return a queue's job records. It may have some from before it moved to the database."""
    from vtrr_django.engines.shared.records import JobRecords  # noqa: PLC0415 - it imports models

    records = redis_records(engine)
    return records.rows if records else JobRecords(engine.name, engine.config, engine.store_id)


def has_key(job: NewJob) -> bool:
    """Return whether a job can be the duplicate of another."""
    return job.given_id or job.msg_id is not None


def count_stored(engine: Engine, count: Callable[[], dict[str, int]]) -> dict[str, int]:
    """Count the jobs in Redis with ``count``, without waiting for one that is known to be down."""
    store = job_records(engine).store
    with guard(engine):
        # While a transaction waits for a Redis that hangs, SQLite lets no other one write.
        if store.dialect.serial and store.in_transaction:
            return call_briefly(engine, count)
        return count()


def count_recorded(engine: Engine, keys: Sequence[str]) -> dict[str, int]:
    """Count each tenant's unfinished jobs, including those of the caller's transaction."""
    rows = job_records(engine)
    rows.store.lock_for_writing()
    counts = rows.count(keys)
    return {key: counts[key] for key in keys}


def known_ids(engine: Engine, jobs: Sequence[NewJob], *, in_store: bool = True) -> list[str | None]:
    """Return the id of each job's duplicate, or None. Without ``in_store``, only search records.

    If Redis is down, this misses the jobs that only it knows. They are found when these are sent.

    Raises:
        DuplicateJobError: A different job has one of the ids.
    """
    if (records := redis_records(engine)) is None or not engine.is_reliable:
        return duplicates(engine, jobs)
    if not (keyed := list(filter(has_key, jobs))):
        return [None] * len(jobs)
    records.rows.store.lock_for_writing()
    rows = records.rows.matches(keyed)
    if not (rows or in_store):
        return [None] * len(jobs)
    try:
        with guard(engine):
            found = duplicates(engine, keyed) if in_store else [None] * len(keyed)
            fates: Sequence[Fate | None] = records.receipts.read([row.name for row in rows])
    except StoreUnavailable:
        found, fates = finished_ids(engine, keyed), [None] * len(rows)
    unfinished = [row for row, fate in zip(rows, fates, strict=True) if _counts(engine, row, fate)]
    ids = iter(_match(unfinished, keyed, found))
    return [next(ids) if has_key(job) else None for job in jobs]


def _match(
    rows: Sequence[Row], jobs: Sequence[NewJob], stored: Sequence[str | None]
) -> list[str | None]:
    """Return the ``stored`` id of each job's duplicate, or else that of its matching row."""
    from vtrr_django.engines.shared.duplicates import ExistingJobs  # noqa: PLC0415 - models

    existing = ExistingJobs()
    existing.add(
        [(row.id, row.msg_id, row.partition_key, row.task_name, row.payload) for row in rows]
    )
    return [job_id or existing.match(job) for job, job_id in zip(jobs, stored, strict=True)]


def _counts(engine: Engine, row: Row, fate: Fate | None) -> bool:
    """Return whether a new job can repeat a row's. ``fate`` is None if Redis is down."""
    if fate is Fate.LIVE:
        return not is_unique(row.msg_id)  # Only Redis knows whether that has started.
    if fate is Fate.ENDED or not row.is_for(engine.store_id):
        return False
    if fate is None and engine.config.rerun_finished_ids:
        return row.was_left
    return fate is Fate.MISSING or not (row.is_confirmed and is_unique(row.msg_id))


def has_unsent_duplicate(engine: Engine, jobs: Sequence[NewJob]) -> bool:
    """Return whether a job that Redis lacks has one of these jobs' own keys."""
    keyed = [job for job in jobs if job.given_id or (job.msg_id and not is_unique(job.msg_id))]
    rows = job_records(engine).matches(keyed) if keyed else []
    if rows and (records := redis_records(engine)):
        with suppress(StoreUnavailable), guard(engine):
            return Fate.MISSING in records.receipts.read([row.name for row in rows])
    return any(not row.is_confirmed for row in rows)


def finished_ids(engine: Engine, jobs: Sequence[NewJob]) -> list[str | None]:
    """Return the id of each job's duplicate in the history, or None, without asking Redis."""
    from vtrr_django.engines.shared.duplicates import find_finished  # noqa: PLC0415 - models

    config = engine.config
    find = partial(find_finished, queue=engine.name, jobs=jobs, rerun=config.rerun_finished_ids)
    with suppress(StoreUnavailable):  # The history may be in another database.
        return list(map(Store(config.database).call(find).match, jobs))
    return [None] * len(jobs)
