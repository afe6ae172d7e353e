"""Delete a tenant's data. Rows are deleted by primary key, so other tenants' are never locked."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from vtrr_django.db.cursor import Cursor, Row
from vtrr_django.db.deleting import CHUNK_SIZE, delete_rows, scan
from vtrr_django.db.store import Store
from vtrr_django.engines.sql.lookups import Lookup
from vtrr_django.engines.sql.partition_rows import (
    PartitionRow,
    current_period,
    current_virtual_time,
    lock_partitions,
    save_or_create,
)
from vtrr_django.models import JobResult
from vtrr_django.models.tables import (
    AVERAGE,
    COMPLETED,
    FAILED,
    JOB,
    LEASED,
    PARTITION,
    READY,
    RESULT,
    SCHEDULED,
)


def erase_history(
    store: Store, queue: str, key: str, release_ids: Callable[[list[Row]], object] | None = None
) -> Iterator[dict[str, int]]:
    """Delete finished jobs and results, and yield each chunk's count by kind.

    ``release_ids`` is called with a chunk's ids and msg_ids before its rows are deleted.
    """
    for name, table, chunks in (
        ("completed", COMPLETED, _by_index(store, COMPLETED, queue, key)),
        ("failed", FAILED, _by_index(store, FAILED, queue, key)),
        ("results", RESULT, scan(store, JobResult, queue, key, "id", "msg_id")),
    ):
        for rows in chunks:
            if release_ids is not None:
                release_ids([row[1:] for row in rows])
            yield {name: delete_rows(store, table, "seq", [row[0] for row in rows])}


def _by_index(store: Store, table: str, queue: str, key: str) -> Iterator[list[Row]]:
    """Yield chunks of a tenant's rows. The caller must delete each chunk to get the next."""
    lookup = Lookup(table, "partition_key", "seq, id, msg_id")
    sql, params = lookup.statement(store.dialect, queue, [key])
    while rows := store.read(f"{sql} LIMIT %s", [*params, CHUNK_SIZE]):
        yield rows


def erase_partition(store: Store, queue: str, key: str) -> None:
    """Delete a partition's row and its run time averages, unless it has live jobs."""

    def work(cursor: Cursor) -> None:
        rows = lock_partitions(cursor, queue, [key])
        if any(_has_jobs(cursor, queue, key, state) for state in (SCHEDULED, READY, LEASED)):
            return
        for row in rows:
            _keep_virtual_time(cursor, queue, row)
        averages = Lookup(AVERAGE, "partition_key", "id").rows(cursor, queue, [key])
        cursor.delete(AVERAGE, "id", [pk for (pk,) in averages])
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
