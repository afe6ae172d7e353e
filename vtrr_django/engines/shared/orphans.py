"""Find the jobs and settings of queues that are no longer configured to use the database."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection
from typing import Any, Final

from vtrr_django.db.cursor import placeholders
from vtrr_django.db.store import Store
from vtrr_django.domain.job import OrphanedJobs
from vtrr_django.domain.job.stores import Inventory, tenant_settings
from vtrr_django.models.tables import JOB, LEASED, PARTITION, QUEUE, READY, SCHEDULED

_MAX_QUEUES: Final = 1000

# Use one index lookup per queue name, because a queue may have millions of rows.
_RECURSIVE_NAMES: Final = f"""
    WITH RECURSIVE names (queue, n) AS (
        SELECT (SELECT queue FROM {JOB} ORDER BY queue LIMIT 1), 1
        UNION ALL
        SELECT (
            SELECT j.queue FROM {JOB} j WHERE j.queue > names.queue ORDER BY j.queue LIMIT 1
        ), names.n + 1
        FROM names WHERE names.queue IS NOT NULL AND names.n < {_MAX_QUEUES}
    )
"""

# MariaDB would scan every row at each step of the recursive query.
_GROUPED_NAMES: Final = f"""
    WITH names AS (
        SELECT queue FROM {JOB} FORCE INDEX FOR GROUP BY (vtrr_job_line)
        GROUP BY queue ORDER BY queue LIMIT {_MAX_QUEUES}
    )
"""


def find_orphans(store: Store, declared: Collection[str]) -> list[OrphanedJobs]:
    """Count the live jobs of all queues except ``declared``, in one query."""
    counts = ", ".join(
        f"(SELECT COUNT(*) FROM {JOB} j WHERE j.queue = names.queue AND j.state = {state})"
        for state in (READY, SCHEDULED, LEASED)
    )
    names = sorted(declared)
    others = f" AND names.queue NOT IN {placeholders(names)}" if names else ""
    rows = store.read(
        f"{_GROUPED_NAMES if store.dialect.skips_equal_keys else _RECURSIVE_NAMES} "
        f"SELECT names.queue, {counts} FROM names "
        f"WHERE names.queue IS NOT NULL{others} ORDER BY names.queue",
        names,
    )
    place = f"database {store.alias!r}"
    return [
        OrphanedJobs(queue=name, place=place, ready=ready, scheduled=scheduled, leased=leased)
        for name, ready, scheduled, leased in rows
    ]


def inventories(store: Store, queues: Collection[str]) -> dict[str, Inventory]:
    """Return the jobs and settings of those queues that have any in the database."""
    if not (names := sorted(queues)):
        return {}
    where = f"WHERE queue IN {placeholders(names)}"
    found: dict[str, dict[str, Any]] = defaultdict(lambda: {"tenants": {}})
    fields = {READY: "ready", SCHEDULED: "scheduled", LEASED: "leased"}
    sql = f"SELECT queue, state, COUNT(*) FROM {JOB} {where} GROUP BY queue, state"
    for name, state, count in store.read(sql, names):
        found[name][fields[state]] = count
    for (name,) in store.read(f"SELECT queue FROM {QUEUE} {where} AND paused", names):
        found[name]["paused"] = True
    for name, key, paused, *values in store.read(
        f"SELECT queue, partition_key, paused, share, in_flight_limit, rate FROM {PARTITION} "
        f"{where} AND (paused OR share > 0 OR in_flight_limit > 0 OR rate <> '')",
        names,
    ):
        found[name]["tenants"][key] = tenant_settings(bool(paused), *values)
    return {name: Inventory(**values) for name, values in found.items()}
