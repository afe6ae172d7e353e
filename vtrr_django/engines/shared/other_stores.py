"""Tell a job that is gone from one that is in another store, as after a change of ``ENGINE``.

Batches, locks and steps are in the database for every engine, so each of their rows names the
store of its job. A job only counts as gone if that store was checked.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import asdict
from functools import partial
from typing import Any
from weakref import WeakSet

from django.db import Error
from django.db.models import QuerySet

from vtrr_django.db.store import Store
from vtrr_django.db.transactions import after_commit
from vtrr_django.domain.job.receipts import Fate, RecordName
from vtrr_django.domain.job.stores import DATABASE_STORE, UNSENT_STORE, Inventory
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared import losses
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.shared.record_format import Row
from vtrr_django.engines.shared.records import JobRecords
from vtrr_django.exceptions import VTRRError
from vtrr_django.models import BatchMember, JobProgress, JobStep, LockRequest, StoreSighting
from vtrr_django.models.batches import PENDING
from vtrr_django.models.tables import JOB, UNSENT

StoredId = tuple[str, str | None]
"""A job's id, and the store that a row names for it."""

StoreTest = Callable[[StoreSighting, Engine], bool]

_registered: WeakSet[Engine] = WeakSet()


def may_have(engine: Engine, store_id: str | None) -> bool:
    """Return whether a row's job may be in this engine. SQL and Redis jobs can share an id."""
    if store_id is None:
        return True
    return (store_id == DATABASE_STORE) == (engine.store_id == DATABASE_STORE)


def elsewhere(
    engine: Engine, missing: Iterable[StoredId], *, unless: StoreTest | None = None
) -> set[StoredId]:
    """Given jobs that the engine doesn't have, return those that another store may have.

    A Redis store that passes ``unless`` counts as empty. A job that this store may still get from
    its record is never gone. Otherwise, rows of the own store cost no query.
    """
    jobs = set(missing)
    recorded = _with_records(engine, jobs)
    jobs = {job for job in jobs - recorded if job[1] is None or job[1] != engine.store_id}
    return recorded | _in_other_stores(
        engine, {job for job in jobs if job[1] != UNSENT_STORE}, unless
    )


def _with_records(engine: Engine, jobs: set[StoredId]) -> set[StoredId]:
    """Return the jobs that still have a record, once those that have ended were archived."""
    jobs = {job for job in jobs if job[1] == UNSENT_STORE or engine.is_reliable}
    if not (ids := {job_id for job_id, name in jobs if name != DATABASE_STORE}):
        return set()
    found = set()
    if unsent := [job_id for job_id, name in jobs if name == UNSENT_STORE]:
        found = _saved_by_earlier_release(engine, unsent)  # Those become records, so it is first.
    records = JobRecords(engine.name, engine.config, engine.store_id)
    names = _own_names(engine, records.find_without_payloads(ids))
    if names and engine.records and Fate.ENDED in engine.records.receipts.check(list(names)):
        engine.archive(sys.maxsize)
        names &= records.names_of(name.id for name in names)
    found.update(name.id for name in names)
    return {job for job in jobs if job[0] in found and job[1] != DATABASE_STORE}


def _own_names(engine: Engine, rows: Sequence[Row]) -> set[RecordName]:
    """Return the names of those records that this store would restore."""
    addresses: Sequence[str | None] = [engine.store_id]
    if engine.records and not all(row.is_for(engine.store_id) for row in rows):
        addresses = engine.records.verifier.verify().addresses
    return {row.name for row in rows if any(map(row.is_for, addresses))}


def _saved_by_earlier_release(engine: Engine, ids: Sequence[str]) -> set[str]:
    store = Store(engine.config.database)
    if not store.read(f"SELECT 1 FROM {UNSENT} WHERE queue = %s LIMIT 1", [engine.name]):
        return set()
    sql = f"SELECT job_id FROM {UNSENT} WHERE queue = %s AND job_id IN"
    return {job_id for (job_id,) in store.call(lambda at: at.rows_in(sql, [engine.name], ids))}


def _in_other_stores(
    engine: Engine, jobs: set[StoredId], unless: StoreTest | None
) -> set[StoredId]:
    found: set[StoredId] = set()
    if any(name != DATABASE_STORE for _, name in jobs):
        known = sightings(engine.config.database, [engine.name], whole=unless is not None)
        checked: set[str | None] = {DATABASE_STORE, *own_ids(engine, known)}
        if unless is not None:
            empty = (one for one in other_sightings(engine, known) if unless(one, engine))
            checked.update(*(one.aliases for one in empty))
        if all(one.store in checked for one in known):
            checked.add(None)
        found = {job for job in jobs if job[1] not in checked}
    unchecked = [job for job in jobs - found if job[1] in (None, DATABASE_STORE)]
    live = in_database(engine, [job_id for job_id, _ in unchecked])
    return found | {job for job in unchecked if job[0] in live}


def is_drained(sighting: StoreSighting, engine: Engine) -> bool:
    """Return whether another store seems to have none of this queue's jobs left."""
    if not sighting.inventory or Inventory(**sighting.inventory).jobs:
        return False
    store = Store(engine.config.database)
    newer = (one.objects.filter(updated_at__gt=sighting.seen_at) for one in (JobStep, JobProgress))
    signs = (LockRequest.objects.all(), BatchMember.objects.filter(state=PENDING), *newer)
    own = {"queue": engine.name, "store__in": sighting.aliases}
    return not any(store.with_retries(one.using(store.alias).filter(**own).exists) for one in signs)


def gone(engine: Engine, jobs: Collection[StoredId]) -> set[str]:
    """Return the ids of the jobs that are not waiting or running in any store."""
    ids = {job_id for job_id, _ in jobs}
    ids -= engine.live_ids(list(ids))
    return ids - {job_id for job_id, _ in elsewhere(engine, (job for job in jobs if job[0] in ids))}


def in_database(engine: Engine, ids: Collection[str]) -> set[str]:
    """Return the ids that are live in the database, unless that is the engine's own store."""
    if not ids or engine.store_id == DATABASE_STORE:
        return set()
    find = partial(Lookup(JOB, "id", "id").rows, queue=engine.name, values=ids)
    return {job_id for (job_id,) in Store(engine.config.database).call(find)}


def sightings(alias: str, queues: Collection[str], *, whole: bool = False) -> list[StoreSighting]:
    """Return the Redis stores of these queues, newest first. ``whole`` loads their inventories."""
    rows = StoreSighting.objects.using(alias).filter(queue__in=queues).order_by("-seen_at")
    # A system check reads these before migrate has added any newer column.
    columns = ["queue", "store", "aliases", "seen_at", *(["inventory"] if whole else [])]
    return Store(alias).with_retries(lambda: list(rows.only(*columns)))


def other_sightings(engine: Engine, seen: Sequence[StoreSighting]) -> Iterator[StoreSighting]:
    """Yield one record for each other Redis that the queue has used, with counts if possible."""
    seen = [one for one in seen if one.queue == engine.name]
    if any(one.store != engine.store_id for one in seen):
        known = own_ids(engine, seen)
        for one in sorted(seen, key=lambda one: one.inventory is None):
            if known.isdisjoint(one.aliases):
                yield one
            known.update(one.aliases)


def own_ids(engine: Engine, known: Sequence[StoreSighting]) -> set[str]:
    """Return all addresses of the engine's store. Its sightings still have them after a flush."""
    ids = engine.store_aliases()
    for one in known:
        if not ids.isdisjoint(one.aliases):
            ids.update(one.aliases)
    return ids


def register(engine: Engine) -> None:
    """Record the engine's Redis after the commit, in case no worker ever uses this address."""

    def save() -> None:
        try:
            _save(engine, None)
        except (VTRRError, Error) as error:  # The caller's jobs are stored.
            engine.on_left_undone(error)

    if engine not in _registered and _is_separate(engine):
        after_commit(engine.config.database, save)


def record_inventory(engine: Engine) -> None:
    """Save what the engine's store holds, unless that store is the database itself."""
    if _is_separate(engine):
        _save(engine, engine.inventory())


def has_recent_inventory(engine: Engine, seconds: float) -> bool:
    """Return whether any process has recorded this store's contents in the last ``seconds``."""
    if not _is_separate(engine):
        return False
    store = Store(engine.config.database)
    sql = (
        f"SELECT 1 FROM {StoreSighting._meta.db_table} WHERE queue = %s AND store = %s "
        f"AND inventory IS NOT NULL AND ABS({store.dialect.clock} - seen_at) < %s"
    )
    params = [engine.name, engine.store_id, *store.dialect.clock_params(), seconds * 1_000_000]
    return bool(store.read(sql, params))


def _is_separate(engine: Engine) -> bool:
    return engine.store_id not in (None, DATABASE_STORE)


def _save(engine: Engine, inventory: Inventory | None) -> None:
    store = Store(engine.config.database)
    known = sightings(store.alias, [engine.name])
    census = losses.take_census(engine)
    engine.add_store_alias()
    aliases = sorted(own_ids(engine, known))
    own = next((one for one in known if one.store == engine.store_id), None)
    is_seen = own is None or inventory is not None or own.aliases != aliases
    if is_seen or (census is not None and census.has_changed):
        now = store.now()
        fields: dict[str, Any] = {"aliases": aliases, "seen_at": now} if is_seen else {}
        fields |= {} if census is None else {"jobs": census.jobs, "counted_at": now}
        fields |= {} if inventory is None else {"inventory": asdict(inventory)}
        rows: QuerySet[StoreSighting] = StoreSighting.objects.using(store.alias)
        if own is None:
            new = StoreSighting(queue=engine.name, store=engine.store_id, **fields)
            store.transact(lambda cursor: rows.bulk_create([new], ignore_conflicts=True))
        else:
            store.transact(lambda cursor: rows.filter(pk=own.pk).update(**fields), durable=False)
    _registered.add(engine)
