"""Save the statistics of each tenant and each task, in a limited number of rows.

The caller has locked the queue's totals, so no other process changes these rows meanwhile.
"""

from __future__ import annotations

from collections.abc import Mapping

from vtrr_django.db.cursor import Cursor
from vtrr_django.queues.stats.counts import (
    MAX_PARTITIONS,
    MAX_TASKS,
    OTHER_TASKS,
    OTHER_TENANTS,
    TaskCounts,
    TenantCounts,
)
from vtrr_django.queues.stats.forecast import SLOT, add_finishes
from vtrr_django.queues.stats.histogram import Histogram
from vtrr_django.queues.stats.statements import (
    ADD_TASK_TOTALS,
    ADD_TASKS,
    ADD_TENANTS,
    MICROSECOND,
    TASK_TOTALS,
    TASKS,
    TENANTS,
)


def add_tenants(
    cursor: Cursor, queue: str, at: int, now: int, tenants: Mapping[str, TenantCounts]
) -> None:
    """Update the samples that began ``at``. Near the limit, only the busiest tenants get one."""
    sql = f"SELECT partition_key, waits, finishes FROM {TENANTS} WHERE queue = %s AND at = %s"
    found = cursor.rows_in(f"{sql} AND partition_key IN", [queue, at], [*tenants, OTHER_TENANTS])
    known = {key: texts for key, *texts in found}
    new_keys = [key for key in tenants if key not in known and key != OTHER_TENANTS]
    overflow: set[str] = set()
    if new_keys:
        [(count,)] = cursor.rows(
            f"SELECT COUNT(*) FROM {TENANTS} WHERE queue = %s AND at = %s AND partition_key <> %s",
            [queue, at, OTHER_TENANTS],
        )
        new_keys.sort(key=lambda key: -tenants[key].leases)
        overflow.update(new_keys[max(0, MAX_PARTITIONS - count) :])
    separate = {key: tenant for key, tenant in tenants.items() if key not in overflow}
    if overflow:
        separate[OTHER_TENANTS] = rest = TenantCounts()
        for key in overflow | (tenants.keys() & {OTHER_TENANTS}):
            rest.merge(tenants[key])
    rows, slot = [], (now - at) // (SLOT // MICROSECOND)
    for key, tenant in sorted(separate.items()):  # All writers lock rows in key order.
        waits, finishes = known.get(key, ("", ""))
        counts = tenant.leases, tenant.completed, tenant.failed, tenant.retried
        finishes = add_finishes(finishes, slot, tenant.completed + tenant.failed)
        waits = merged(waits, tenant.waits)
        rows.append((queue, at, key, *counts, tenant.worker_seconds, waits, finishes))
    ADD_TENANTS.run(cursor, rows)


def add_tasks(cursor: Cursor, queue: str, at: int, tasks: Mapping[str, TaskCounts]) -> None:
    """Update the tasks' totals, and their samples that began ``at``."""
    select = "SELECT task_name, runs FROM {} WHERE queue = %s"
    totals: dict[str, str] = dict(cursor.rows(select.format(TASK_TOTALS), [queue]))
    samples: dict[str, str] = dict(cursor.rows(f"{select.format(TASKS)} AND at = %s", [queue, at]))
    new_names = [name for name in tasks if name not in totals and name != OTHER_TASKS]
    overflow = set(new_names[max(0, MAX_TASKS - len(totals.keys() - {OTHER_TASKS})) :])
    separate: dict[str, TaskCounts] = {}
    for name, task in tasks.items():
        separate.setdefault(OTHER_TASKS if name in overflow else name, TaskCounts()).merge(task)
    total_rows, sample_rows = [], []
    for name, task in sorted(separate.items()):
        counts = task.completed, task.failed, task.retried
        total_rows.append((queue, name, *counts, merged(totals.get(name, ""), task.runs), at))
        sample_rows.append((queue, at, name, *counts, merged(samples.get(name, ""), task.runs)))
    ADD_TASK_TOTALS.run(cursor, total_rows)
    ADD_TASKS.run(cursor, sample_rows)


def merged(text: str, more: Histogram) -> str:
    """Add to a serialized histogram."""
    histogram = Histogram.load(text)
    histogram.merge(more)
    return histogram.dump()
