"""Detect when resuming, or raising a limit or rate, unblocks waiting jobs.

Health checks measure waiting time from the last such change. Repeating a change, or applying it to
a tenant without jobs, must not reset that time and hide a queue that has no workers.
"""

from __future__ import annotations

from typing import Final

from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.engines.base import Engine

_LONG_WAIT_SECONDS: Final = 60.0
"""If another tenant's runnable jobs have waited this long, workers were already missing."""

_MAX_PARTITIONS = 10_000

STARVING_SECONDS = 5.0
"""Tenants are only checked for row locks if their jobs have waited this long."""


def startable_seconds(queue: QueueStats, tenant: PartitionStats | None = None) -> float:
    """Return how long the oldest ready job has waited since rates and throttles allowed it."""
    owner = tenant or queue
    if owner.oldest_ready_at is None or queue.now is None:
        return 0.0
    since = max(filter(None, (owner.oldest_ready_at, owner.available_at, queue.available_at)))
    return max(0.0, (queue.now - since).total_seconds())


def is_blocked(engine: Engine, partition_key: str | None) -> bool:
    """Return whether a pause or limit blocks a tenant's waiting jobs, or (None) the queue's."""
    if partition_key is None:
        status = engine.status()
        if not (status.paused or status.rate_limited):
            return False
        return status.oldest_ready_at is not None or _has_waiting(engine.depth())
    return any(
        _has_waiting(tenant) and not tenant.may_run
        for tenant in engine.partitions(partition_key=partition_key, limit=1)
    )


def is_unblocked(engine: Engine, partition_key: str | None) -> bool:
    """Return whether the blocked jobs can now run, and no other jobs have waited long."""
    depth = engine.status()
    if depth.paused:
        return False
    if partition_key is None:
        return True
    if not any(
        tenant.may_run for tenant in engine.partitions(partition_key=partition_key, limit=1)
    ):
        return False
    if startable_seconds(depth) <= _LONG_WAIT_SECONDS:
        return True
    return not any(
        tenant.ready
        and tenant.may_run
        and tenant.partition_key != partition_key
        and startable_seconds(depth, tenant) > _LONG_WAIT_SECONDS
        for tenant in engine.partitions(
            limit=max(1, min(engine.depth().partitions_waiting, _MAX_PARTITIONS))
        )
    )


def _has_waiting(stats: PartitionStats | QueueStats) -> bool:
    return bool(stats.ready or stats.scheduled)
