"""Report a queue that stands still because one job has overdrawn its rate by weight."""

from __future__ import annotations

from vtrr_django.domain.job import QueueStats
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.stats.durations import duration


def rate_finding(probe: Probe, depth: QueueStats) -> Finding | None:
    """Warn if jobs must wait for longer than the rate's period until its debt is repaid."""
    queue = probe.queue
    rate, limiter = queue.config.rate, queue.limits.limiter
    if rate is None or limiter is None or depth.paused or not depth.ready:
        return None
    seconds = probe.query_database(limiter.debt_seconds, "reading the rate") or 0.0
    period = rate.rate.period / SECOND
    if seconds <= period or all(tenant.paused for tenant in probe.waiting):
        return None
    message = (
        f"A job with a large weight has overdrawn the RATE of {rate.rate}, so no job can start for "
        f'{duration(seconds)}. To end the wait, run "manage.py vtrr_resume --queue={queue.name}".'
    )
    return finding("rate", "warning", message, wait_seconds=seconds, limit_seconds=period)
