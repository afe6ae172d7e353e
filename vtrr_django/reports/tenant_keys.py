"""List the tenants that a queue knows, so that they can be found by name."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from django.db import connections

from vtrr_django.db.store import Store
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models.tables import COMPLETED, FAILED
from vtrr_django.queues.queue import Queue
from vtrr_django.reports.tenant_lookup import has_jobs, is_valid_key, known_keys
from vtrr_django.stats.counts import OTHER_TENANTS
from vtrr_django.stats.statements import TENANTS

MAX_KEYS: Final = 10_000
"""The most keys that are read from the store, from the statistics and from each history table."""


def is_known(queue: Queue, key: str) -> bool:
    """Return whether a tenant has jobs, history, recent statistics or an entry in a setting."""
    if not is_valid_key(key):
        return False
    with suppress(StoreUnavailable):  # A tenant's jobs in Redis can be listed without a database.
        if known_keys(queue, [key]):
            return True
    return any(map(has_jobs, queue.partitions(key)))


def all_keys(queue: Queue) -> set[str]:
    """Return the tenants that have jobs, history or recent statistics."""
    tenants = filter(has_jobs, queue.partitions(limit=MAX_KEYS))
    return {tenant.partition_key for tenant in tenants} | recorded_keys(queue)


def recorded_keys(queue: Queue) -> set[str]:
    """Return the tenants that have history or recent statistics."""
    store = Store(queue.config.database)
    # MariaDB skips through an index by itself, and limits recursion.
    read_history = _distinct if connections[store.alias].vendor == "mysql" else _skip_through
    queries = [_distinct(TENANTS), read_history(FAILED), read_history(COMPLETED)]
    rows = (row for sql in queries for row in store.read(sql, [queue.name] * sql.count("%s")))
    return {key for (key,) in rows} - {OTHER_TENANTS}


def _distinct(table: str) -> str:
    return f"SELECT DISTINCT partition_key FROM {table} WHERE queue = %s LIMIT {MAX_KEYS}"  # noqa: S608


def _skip_through(table: str) -> str:
    """Return a loose index scan, which reads one row for each tenant."""
    first = f"SELECT MIN(partition_key) FROM {table} WHERE queue = %s"  # noqa: S608
    return (
        f"WITH RECURSIVE seen (n, name) AS (SELECT 1, ({first}) "  # noqa: S608 - no user input
        f"UNION ALL SELECT n + 1, ({first} AND partition_key > name) "
        f"FROM seen WHERE name IS NOT NULL AND n < {MAX_KEYS}) "
        "SELECT name FROM seen WHERE name IS NOT NULL"
    )
