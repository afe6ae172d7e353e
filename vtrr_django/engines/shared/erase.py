"""Delete a tenant's history. Rows are deleted by primary key, so other tenants' are not locked."""

from __future__ import annotations

from collections.abc import Callable, Iterator

from vtrr_django.db.cursor import Row
from vtrr_django.db.deleting import CHUNK_SIZE, delete_rows, scan
from vtrr_django.db.store import Store
from vtrr_django.engines.shared.lookups import Lookup
from vtrr_django.models import JobKey, JobResult
from vtrr_django.models.tables import (
    COMPLETED,
    FAILED,
    KEY,
    RESULT,
)


def erase_history(
    store: Store, queue: str, key: str, release_ids: Callable[[list[Row]], object] | None = None
) -> Iterator[dict[str, int]]:
    """Delete finished jobs, results and keys, and yield each chunk's count by kind.

    ``release_ids`` is called with a chunk's ids and msg_ids before its rows are deleted.
    """
    for name, table, chunks in (
        ("completed", COMPLETED, _by_index(store, COMPLETED, queue, key)),
        ("failed", FAILED, _by_index(store, FAILED, queue, key)),
        ("results", RESULT, scan(store, JobResult, queue, key, "id", "msg_id")),
        (None, KEY, scan(store, JobKey, queue, key, "id", "msg_id")),  # Pruning adds these.
    ):
        for rows in chunks:
            if release_ids is not None:
                release_ids([row[1:] for row in rows])
            count = delete_rows(store, table, "seq", [row[0] for row in rows])
            yield {name: count} if name else {}


def _by_index(store: Store, table: str, queue: str, key: str) -> Iterator[list[Row]]:
    """Yield chunks of a tenant's rows. The caller must delete each chunk to get the next."""
    lookup = Lookup(table, "partition_key", "seq, id, msg_id")
    sql, params = lookup.statement(store.dialect, queue, [key])
    while rows := store.read(f"{sql} LIMIT %s", [*params, CHUNK_SIZE]):
        yield rows
