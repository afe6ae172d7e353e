"""Point out a busy queue in which no job has a tenant. That may be intended, so it is no error."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from django.utils.translation import gettext_noop

from vtrr_django.conf import get_settings
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.health.probe import MAX_TENANTS, Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.queues.stats.reader import Totals

BUSY_JOBS: Final = 20
"""A queue is busy if this many jobs are waiting or have started in the last hour."""

NO_TENANTS: Final = gettext_noop(
    "No job in this queue has a tenant, so they don't take turns. To share it fairly, enqueue "
    "them in a tenant() block, or use the tenant middleware."
)


def jobs_without_tenant(current: Sequence[PartitionStats], starts: Mapping[str, int]) -> int:
    """Return the number of waiting and recent jobs if that is large and none has a tenant, or 0."""
    keys = [one.partition_key for one in current if one.ready or one.scheduled or one.leased]
    count = sum(one.ready + one.scheduled for one in current) + starts.get("", 0)
    return 0 if any(keys) or any(starts) or count < BUSY_JOBS else count


def tenants_finding(probe: Probe, depth: QueueStats, totals: Totals) -> Finding | None:
    """Return a finding with the status "ok", or None if there is nothing to point out."""
    most = depth.ready + depth.scheduled + totals.counts["leases"]
    if most < BUSY_JOBS or depth.partitions_waiting > 1 or get_settings().standalone:
        return None
    reader = probe.queue.figures
    if probe.query_database(reader.has_tenants, "looking for tenants"):
        return None
    recent = probe.query_database(reader.tenants, "reading the tenants' statistics") or {}
    starts = {key: one.leases for key, one in recent.items()}
    count = jobs_without_tenant(probe.tenants(limit=MAX_TENANTS), starts)
    return finding("tenants", "ok", NO_TENANTS, jobs=count) if count else None
