"""Delete an erased tenant's partition, without changing the order of the other tenants."""

from __future__ import annotations

from vtrr_django.db.cursor import Cursor
from vtrr_django.db.store import Store
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.engines.shared.queue_row import current_period
from vtrr_django.engines.sql.partition_rows import (
    PartitionRow,
    current_virtual_time,
    lock_partitions,
    save_or_create,
)
from vtrr_django.models.tables import JOB, LEASED, PARTITION, READY, SCHEDULED


def erase_partition(store: Store, queue: str, key: str) -> None:
    """Delete a partition's row, unless it has live jobs."""

    def work(cursor: Cursor) -> None:
        rows = lock_partitions(cursor, queue, [key])
        if any(_has_jobs(cursor, queue, key, state) for state in (SCHEDULED, READY, LEASED)):
            return
        for row in rows:
            _keep_virtual_time(cursor, queue, row)
        cursor.delete(PARTITION, "id", [row.id for row in rows])

    store.transact(work)


def _has_jobs(cursor: Cursor, queue: str, key: str, state: int) -> bool:
    lookup = Lookup(JOB, "partition_key", "seq", f" AND state = {state}")
    sql, params = lookup.statement(cursor.dialect, queue, [key])
    return bool(cursor.rows(f"{sql} LIMIT 1", params))


def _keep_virtual_time(cursor: Cursor, queue: str, row: PartitionRow) -> None:
    """If a row holds the queue's virtual time, copy that to a row that belongs to no tenant.

    Otherwise the time would go back, and new tenants would overtake the waiting ones. The copy's
    key is not a valid tenant key, and it is pruned like any idle partition.
    """
    period = current_period(cursor, queue)
    if row.period == period and row.leased_tag >= current_virtual_time(cursor, queue, period):
        copy = PartitionRow(partition_key=f"\x1f{row.id}", leased_tag=row.leased_tag)
        save_or_create(cursor, queue, [copy], [copy.update(None, False, period)])
