"""Combine each tenant's current counts with its statistics for the last hour."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from datetime import datetime
from typing import NamedTuple

from vtrr_django.admin import markup
from vtrr_django.domain.job import PartitionStats
from vtrr_django.health.status import tenant_state
from vtrr_django.queues.queue import Queue
from vtrr_django.queues.reports.paused_jobs import SetAsideJobs
from vtrr_django.queues.reports.tenant_lookup import idle_tenants
from vtrr_django.queues.stats.counts import OTHER_TENANTS, TenantCounts


class TenantRow(NamedTuple):
    """One tenant of a queue.

    Attributes:
        now: The store's time.
        used: Its fraction of the last hour's worker time, or None if it used none.
        fair_share: Its fraction of the shares of all tenants that used worker time.
        set_aside: The jobs of paused tasks, for all tenants.
    """

    stats: PartitionStats
    last_hour: TenantCounts
    now: datetime | None
    used: float | None = None
    fair_share: float | None = None
    set_aside: SetAsideJobs | None = None

    @property
    def key(self) -> str:
        return self.stats.partition_key

    @property
    def backlog(self) -> int:
        """Its ready jobs, and those that would be ready if their task were not paused."""
        return self.stats.ready + (self.set_aside.at_most(self.stats) if self.set_aside else 0)

    @property
    def oldest_wait(self) -> float | None:
        return markup.seconds_between(self.stats.oldest_ready_at, self.now)

    def wait(self, quantile: float) -> float | None:
        return self.last_hour.waits.quantile(quantile)


def tenant_badge(stats: PartitionStats, set_aside: SetAsideJobs | None) -> str:
    """Return a tenant's state as HTML. The jobs of a paused task are not called scheduled."""
    state = tenant_state(stats)
    if state == "scheduled" and set_aside and set_aside.counts[stats.partition_key]:
        state = "task_paused"
    return markup.state_badge(state)


def tenant_rows(
    queue: Queue,
    tenants: Iterable[PartitionStats],
    last_hour: Mapping[str, TenantCounts],
    now: datetime | None,
    set_aside: SetAsideJobs | None = None,
) -> list[TenantRow]:
    """Return a row for each tenant that has jobs or settings, or was active in the last hour."""
    by_key = {tenant.partition_key: tenant for tenant in tenants}
    idle = [key for key in last_hour if key not in by_key and key != OTHER_TENANTS]
    # A callable could run a query for each of a thousand tenants.
    for tenant in idle_tenants(queue, idle, call_functions=False):
        by_key[tenant.partition_key] = tenant
    total_seconds = sum(tenant.worker_seconds for tenant in last_hour.values())
    active = {
        key
        for key, tenant in last_hour.items()
        if key != OTHER_TENANTS and tenant.worker_seconds > 0
    }
    total_shares = sum(by_key[key].share for key in active)
    empty = TenantCounts()
    return [
        TenantRow(
            stats=stats,
            last_hour=last_hour.get(key, empty),
            now=now,
            used=last_hour[key].worker_seconds / total_seconds if key in active else None,
            fair_share=stats.share / total_shares if key in active else None,
            set_aside=set_aside,
        )
        for key, stats in by_key.items()
    ]
