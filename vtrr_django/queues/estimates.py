"""Load what is needed to estimate when jobs will finish."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from typing import TYPE_CHECKING

from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.job.batch_status import BatchStatus
from vtrr_django.queues.inspect import InspectMixin
from vtrr_django.queues.stats.counts import MAX_PARTITIONS
from vtrr_django.queues.stats.forecast import MAX_COMPARED, Forecast

if TYPE_CHECKING:
    from vtrr_django.queues.stats.reader import TenantActivity


def forecast(
    queue: InspectMixin,
    depth: QueueStats,
    keys: Collection[str],
    known: Sequence[PartitionStats] = (),
) -> tuple[Forecast, TenantActivity]:
    """Load what the estimates of some tenants need. ``known`` has their counts, if available."""
    tenants = [*known]
    if not known or any(tenant.ready for tenant in known):
        # Otherwise, they must be among the largest. Few others would have a rate.
        tenants[:0] = queue.partitions(limit=MAX_COMPARED if known else MAX_PARTITIONS)
    wanted = {*keys, *(tenant.partition_key for tenant in tenants[:MAX_COMPARED])}
    activity = queue.figures.activity(sorted(wanted))
    held = queue.locks.waiting.by_tenant(one for one in tenants if one.partition_key in wanted)
    return Forecast(depth, tenants, activity.finishes, activity.now, held), activity


def estimate_batches(
    queue: InspectMixin, batches: Sequence[BatchStatus]
) -> dict[str, Estimate | None]:
    """Return the estimates of unfinished batches by id, with a fixed number of queries."""
    if not (unfinished := [batch for batch in batches if batch.pending]):
        return {}
    found, _ = forecast(queue, queue.engine.status(), {batch.partition_key for batch in unfinished})
    return {batch.id: found.estimate(batch.partition_key, batch) for batch in unfinished}
