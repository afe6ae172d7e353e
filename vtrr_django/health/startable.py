"""Count the jobs that more workers could start now."""

from __future__ import annotations

from datetime import datetime

from vtrr_django.db.fields import to_microseconds
from vtrr_django.domain.job import PartitionStats, QueueStats
from vtrr_django.domain.settings.rates import Rate, stored_rate
from vtrr_django.health.probe import Probe


def startable_jobs(probe: Probe, depth: QueueStats) -> int:
    """Return the ready jobs that no pause, throttle, rate or concurrency limit holds back.

    Only workers make scheduled jobs ready. Those that are due count as one, so that a queue whose
    workers were scaled to zero gets one again.
    """
    if depth.paused or depth.throttled_until:
        return 0
    # The jobs of tenants beyond MAX_TENANTS are assumed to be startable.
    held = sum(tenant.ready - _of_tenant(tenant, depth.now) for tenant in probe.waiting)
    count = max(depth.ready - held, int(probe.due.overdue), 0)
    if (limit := probe.queue.config.limit) is not None:
        count = min(count, max(0, limit - depth.leased))
    rate, limiter = probe.queue.config.rate, probe.queue.limits.limiter
    if not count or rate is None or limiter is None:
        return count
    if rate.rate.by_weight:
        count = 1  # The next job may spend all the tokens.
    limited = probe.query_database(lambda: limiter.add_status(depth), "reading the rate")
    return min(count, _tokens(rate.rate, limited, depth.now)) if limited else 0


def _of_tenant(tenant: PartitionStats, now: datetime | None) -> int:
    if tenant.paused or tenant.throttled_until:
        return 0
    count = tenant.ready
    if tenant.limit is not None:
        count = min(count, max(0, tenant.limit - tenant.leased))
    rate = stored_rate(tenant.rate)
    return count if rate is None else min(count, _tokens(rate, tenant, now))


def _tokens(rate: Rate, stats: PartitionStats | QueueStats, now: datetime | None) -> int:
    """Return how many jobs a rate allows, from the time at which it allowed the first."""
    if stats.available_at is None or now is None:
        return rate.burst
    return rate.tokens(to_microseconds(stats.available_at) - rate.interval, to_microseconds(now))
