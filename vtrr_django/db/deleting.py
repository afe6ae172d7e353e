"""Find rows without locks, and delete rows by primary key."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import partial
from typing import Any

from django.db.models import Model, QuerySet

from vtrr_django.db.cursor import Row
from vtrr_django.db.store import Store
from vtrr_django.domain.chunks import chunked

CHUNK_SIZE = 200

SCAN_SIZE = 10_000
"""The number of rows that one query reads from a table without an index on the tenant."""


def scan(
    store: Store, model: type[Model], queue: str, key: str, *columns: str
) -> Iterator[list[Row]]:
    """Yield chunks of a tenant's primary keys and ``columns``, without using another index."""
    table = model._default_manager.using(store.alias).order_by("pk")
    pks, after = table.values_list("pk", flat=True), 0
    last = store.with_retries(pks.last) or 0
    while (start := store.with_retries(pks.filter(pk__gt=after, pk__lte=last).first)) is not None:
        end = start + SCAN_SIZE
        # A condition on the queue could select an index that has all of the queue's rows.
        window = table.filter(pk__range=(start, end), partition_key=key)
        rows: list[Row] = store.with_retries(
            partial(list, window.values_list("queue", "pk", *columns)[:CHUNK_SIZE])
        )
        after = rows[-1][1] if len(rows) == CHUNK_SIZE else end
        if ours := [row[1:] for row in rows if row[0] == queue]:
            yield ours


def read_chunks(store: Store, rows: QuerySet[Any], *columns: Any) -> Iterator[Sequence[Row]]:
    """Yield chunks of primary keys and ``columns``. No query returns more than ``SCAN_SIZE``."""
    rest = ordered = rows.order_by("pk").values_list("pk", *columns)
    page: list[Row]
    while page := store.with_retries(partial(list, rest[:SCAN_SIZE])):
        yield from chunked(page, CHUNK_SIZE)
        if len(page) < SCAN_SIZE:
            return
        rest = ordered.filter(pk__gt=page[-1][0])


def delete_rows(store: Store, table: str, column: str, values: Sequence[Any]) -> int:
    """Delete rows by their primary key in one transaction, and return how many."""
    return store.transact(lambda cursor: cursor.delete(table, column, values))
