"""The part of ``Queue`` that estimates when jobs will finish."""

from __future__ import annotations

from collections.abc import Sequence

from vtrr_django.domain import values as checks
from vtrr_django.domain.batch_status import BatchStatus
from vtrr_django.domain.estimates import Estimate
from vtrr_django.domain.values import Key
from vtrr_django.queues.batches.queue import BatchingQueue
from vtrr_django.queues.inspect import InspectableQueue

_MAX_TENANTS = 10_000


class EstimatingQueue(InspectableQueue, BatchingQueue):
    """A queue with finish estimates."""

    def estimate(self, partition_key: Key) -> Estimate | None:
        """Estimate when a tenant's ready and running jobs will finish, from its recent rate.

        Return None if it has no such jobs, is paused, or has finished too few jobs recently.
        """
        key = checks.check_partition_key(partition_key, "partition_key", required=False)
        tenants = self.partitions(key)
        if not tenants or self.engine.depth().paused:
            return None
        _, finishes = self.figures.activity([key])
        return finishes.estimate(tenants[0])

    def estimate_batch(self, batch_id: Key) -> Estimate | None:
        """Like :meth:`estimate`, but for a batch. Also return None if it is unknown or finished."""
        batch = self.find_batch(batch_id)
        return estimate_batches(self, [batch]).get(batch.id) if batch else None


def estimate_batches(
    queue: InspectableQueue, batches: Sequence[BatchStatus]
) -> dict[str, Estimate | None]:
    """Return estimates by batch id, with a fixed number of queries. Some ids may be missing."""
    keys = [*{batch.partition_key for batch in batches if batch.pending}]
    if not keys or queue.engine.depth().paused:
        return {}
    found = queue.partitions(keys[0] if len(keys) == 1 else None, limit=_MAX_TENANTS)
    tenants = {tenant.partition_key: tenant for tenant in found}
    _, finishes = queue.figures.activity(keys)
    return {
        batch.id: finishes.estimate(tenants[batch.partition_key], batch)
        for batch in batches
        if batch.partition_key in tenants
    }
