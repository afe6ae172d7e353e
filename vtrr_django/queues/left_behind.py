"""Find and delete what a queue has left in the stores that its settings no longer name."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from functools import partial
from typing import Final

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.deleting import CHUNK_SIZE
from vtrr_django.db.fields import from_microseconds
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.domain.job.stores import DATABASE_STORE, UNSENT_STORE, Inventory
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.orphans import inventories
from vtrr_django.engines.sql.engine import SQLEngine
from vtrr_django.exceptions import ConfigurationError
from vtrr_django.execution.maintenance import INVENTORY_INTERVAL
from vtrr_django.models import (
    Batch,
    BatchMember,
    Job,
    JobProgress,
    JobStep,
    LockRequest,
    MergedJob,
    Partition,
    QueueState,
    StopRequest,
    StoreSighting,
    YieldClaim,
)
from vtrr_django.queues import other_redis
from vtrr_django.queues.batches.callback import stored_prefix
from vtrr_django.queues.batches.finishing import Batches
from vtrr_django.queues.controls import ControlMixin
from vtrr_django.queues.enqueuing.base import BaseQueue
from vtrr_django.queues.limits.unsent import has_records

_IN_USE: Final = timedelta(seconds=2 * INVENTORY_INTERVAL)
"""A store that was seen this recently may still have workers."""

_JOB_ROWS: Final = (JobStep, LockRequest, JobProgress, MergedJob, StopRequest, YieldClaim)


@dataclass(frozen=True)
class LeftBehind:
    """Another store's jobs, and those of its settings that the queue's own store lacks.

    A Redis store's ``inventory`` is from the time ``seen_at``, and None if it was never taken.
    """

    queue: str
    database: str
    store: str
    inventory: Inventory | None
    seen_at: datetime | None = None


def place(store_id: str | None, alias: str) -> str:
    """Describe one of the stores of a queue whose ``DATABASE`` is ``alias``."""
    return f"database {alias!r}" if store_id == DATABASE_STORE else f"Redis at {store_id}"


def find(engines: Sequence[Engine], *, with_empty: bool = False) -> list[LeftBehind]:
    """Return what these queues, which share a ``DATABASE``, have in other stores."""
    if not engines:
        return []
    alias = engines[0].config.database
    seen = other_stores.sightings(alias, [engine.name for engine in engines], whole=True)
    moved = [engine.name for engine in engines if engine.store_id != DATABASE_STORE]
    in_database, found = inventories(Store(alias), moved), []
    for engine in engines:
        if (rest := _without_copies(in_database.get(engine.name), engine)) and rest != Inventory():
            found.append(LeftBehind(engine.name, alias, DATABASE_STORE, rest))
        for one in other_stores.other_sightings(engine, seen):
            rest = _without_copies(Inventory(**one.inventory) if one.inventory else None, engine)
            if with_empty or rest != Inventory() or not other_stores.is_drained(one, engine):
                found.append(LeftBehind(engine.name, alias, one.store, rest, one.seen_at))
    return found


def _without_copies(other: Inventory | None, engine: Engine) -> Inventory | None:
    """Omit the other store's settings that the current store has too."""
    if other is None or not (other.paused or other.tenants):
        return other
    own, tenants = engine.inventory(), {}
    for key, settings in other.tenants.items():
        copied = own.tenants.get(key, ())
        if missing := {name: value for name, value in settings.items() if name not in copied}:
            tenants[key] = missing
    return replace(other, paused=other.paused and not own.paused, tenants=tenants)


def purge(queue: BaseQueue) -> int:
    """Give up the queue's other stores, and return how many jobs were deleted from the database.

    Jobs in another Redis count as gone from now on, so their batches and locks are cleaned up.

    Raises:
        ConfigurationError: Workers may still be running jobs from one of those stores.
    """
    engine, store = queue.engine, Store(queue.config.database)
    _check_unused(engine, store)
    count = 0 if engine.store_id == DATABASE_STORE else _purge_database(queue, store)
    count += other_redis.purge(engine) if has_records(engine) else 0
    _give_up_redis(queue, store)
    return count


def restore(queue: ControlMixin) -> int:
    """Move the recorded jobs and settings of the queue's other Redis stores to its current store.

    Return the number of jobs. Those without a record count as gone, as in :func:`purge`.

    Raises:
        ConfigurationError: Workers may still be running jobs from one of those stores.
    """
    engine, store = queue.engine, Store(queue.config.database)
    if not has_records(engine):
        raise ConfigurationError(
            f"Queue {queue.name!r} can only restore jobs into Redis with RELIABLE_ENQUEUE, or into "
            "the default database."
        )
    _check_unused(engine, store)
    count = other_redis.restore(queue)
    queue.source.sender.send(math.inf)
    _give_up_redis(queue, store)
    return count


def _give_up_redis(queue: BaseQueue, store: Store) -> None:
    _forget_redis(queue.engine, store)
    queue.locks.purged(None)
    Batches(queue).finish_all()


def _check_unused(engine: Engine, store: Store) -> None:
    """Refuse to forget a recently used store, because the caller may have outdated settings."""
    recently = from_microseconds(store.now()) - _IN_USE
    jobs = Job.objects.using(store.alias).filter(queue=engine.name, created_at__gt=recently)
    for one in find([engine], with_empty=True):
        if one.seen_at > recently if one.seen_at else store.with_retries(jobs.exists):
            raise ConfigurationError(
                f"Queue {engine.name!r} has just used {place(one.store, store.alias)}. If that is "
                "the store to keep, run this command with its settings. Otherwise, stop its "
                f"workers, and wait {_IN_USE.seconds} seconds."
            )


def _purge_database(queue: BaseQueue, store: Store) -> int:
    old = SQLEngine(queue.name, queue.config)
    while old.reclaim():
        pass
    if old.depth().leased:
        raise ConfigurationError(
            f"Jobs of queue {queue.name!r} are running from database {store.alias!r}. Stop the "
            "workers that use it first."
        )
    count = old.purge()
    own = {"queue": queue.name}
    busy = Job.objects.using(store.alias).filter(**own).values("partition_key")
    idle = Partition.objects.using(store.alias).filter(**own).exclude(partition_key__in=busy)
    store.with_retries(idle.delete)
    state = QueueState.objects.using(store.alias).filter(**own)
    store.with_retries(partial(state.update, paused=False, task_pauses=None))
    return count


def _forget_redis(engine: Engine, store: Store) -> None:
    """Assign the rows of other Redis stores to the engine's, which doesn't have their jobs."""
    own = other_stores.own_ids(engine, other_stores.sightings(store.alias, [engine.name]))
    callbacks = Batch.objects.filter(callback_job__startswith=stored_prefix(engine.name))
    tables = [one._default_manager.filter(queue=engine.name) for one in (BatchMember, *_JOB_ROWS)]
    for table in (callbacks, *tables):
        rows = table.using(store.alias).exclude(store=None)
        rows = rows.exclude(store__in={DATABASE_STORE, UNSENT_STORE, *own})
        keys: list[str | int] = store.with_retries(partial(list, rows.values_list("pk", flat=True)))
        for page in chunked(keys, CHUNK_SIZE):
            store.with_retries(partial(rows.filter(pk__in=page).update, store=engine.store_id))
    sightings = StoreSighting.objects.using(store.alias).filter(queue=engine.name)
    store.with_retries(sightings.exclude(store__in=own).delete)


def erase_tenant(engine: Engine, store: Store, key: str) -> None:
    """Remove an erased tenant from the records of all stores.

    Raises:
        ConfigurationError: The tenant may still have jobs in another store.
    """
    sightings = StoreSighting.objects.using(store.alias).filter(queue=engine.name)

    def remove(cursor: Cursor) -> None:
        for one in sightings.select_for_update():
            if one.inventory and one.inventory["tenants"].pop(key, None):
                one.save(update_fields=["inventory"])

    own = {"queue": engine.name, "partition_key": key}
    has_left_database = engine.store_id not in (None, DATABASE_STORE)
    has_jobs = has_left_database and store.with_retries(
        Job.objects.using(store.alias).filter(**own).exists
    )
    if store.with_retries(sightings.exists):
        store.transact(remove)
        for model in _JOB_ROWS:
            rows = model._default_manager.using(store.alias).filter(**own)
            found: list[other_stores.StoredId]
            found = store.with_retries(partial(list, rows.values_list("id", "store")))
            live = other_stores.elsewhere(engine, found, unless=other_stores.is_drained)
            has_jobs = has_jobs or bool(live)
    if has_records(engine):
        other_redis.erase_tenant(engine, key)
        has_jobs = has_jobs or other_redis.has_jobs(engine, key)
    if has_jobs:
        raise ConfigurationError(
            f"The tenant was erased from the current store of queue {engine.name!r}, but has jobs "
            "in another. Erase it with the queue's other settings too. If that store is no longer "
            f'needed, run "manage.py vtrr_purge --queue {engine.name} --orphaned", and erase again.'
        )
    if has_left_database:
        store.with_retries(Partition.objects.using(store.alias).filter(**own).delete)
