"""Delete a tenant's statistics. Each function yields after a chunk that changed something."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.deleting import CHUNK_SIZE, delete_rows, scan
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked
from vtrr_django.engines.base import Engine
from vtrr_django.engines.shared import other_stores
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.models import PartitionSample
from vtrr_django.models.tables import COMPLETED, FAILED, RESULT
from vtrr_django.queues.stats.statements import ATTEMPTS, MINUTES, TENANTS


def erase_samples(store: Store, queue: str, key: str) -> Iterator[dict[str, int]]:
    """Delete the tenant's samples, and remove it from the queue's lists of busy tenants."""
    for rows in scan(store, PartitionSample, queue, key):
        delete_rows(store, TENANTS, "id", [pk for (pk,) in rows])
        yield {}
    sql = f"SELECT id, waiting FROM {MINUTES} WHERE queue = %s AND waiting <> ''"
    for pk, text in store.read(sql, [queue]):
        if key in json.loads(text):
            store.transact(partial(_remove_from_sample, pk=pk, key=key))
            yield {}


def _remove_from_sample(cursor: Cursor, pk: int, key: str) -> None:
    # Read it again under a lock, because another tenant may be erased at the same time.
    sql = f"SELECT waiting FROM {MINUTES} WHERE id = %s{cursor.dialect.lock_wait}"
    for (text,) in cursor.rows(sql, [pk]):
        others = {name: ready for name, ready in json.loads(text).items() if name != key}
        cursor.run(f"UPDATE {MINUTES} SET waiting = %s WHERE id = %s", [json.dumps(others), pk])


def erase_attempts(store: Store, engine: Engine) -> Iterator[dict[str, int]]:
    """Delete the failed attempts of all jobs that no longer exist.

    Attempts have no tenant column, and those of a pruned or cancelled job could be any tenant's.
    """
    attempts = store.read(f"SELECT id, job_id FROM {ATTEMPTS} WHERE queue = %s", [engine.name])
    for chunk in chunked(attempts, CHUNK_SIZE):
        gone = _missing_jobs(store, engine, {job_id for _, job_id in chunk})
        if gone:
            delete_rows(store, ATTEMPTS, "id", [pk for pk, job_id in chunk if job_id in gone])
            yield {}


def _missing_jobs(store: Store, engine: Engine, ids: set[str]) -> set[str]:
    """Return the unknown ids. The order of the checks follows jobs that finish or are requeued."""
    ids = ids - engine.live_ids(list(ids)) - other_stores.in_database(engine, ids)
    engine.archive()
    for table in (COMPLETED, FAILED, RESULT):
        find = partial(Lookup(table, "id", "id").rows, queue=engine.name, values=ids)
        ids = ids - {job_id for (job_id,) in store.call(find)}
    return ids - engine.live_ids(list(ids))
