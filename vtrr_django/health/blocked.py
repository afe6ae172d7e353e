"""Report what keeps ready jobs from starting: locked tenants, limits, rates and paused tasks."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from vtrr_django.domain.job import QueueStats
from vtrr_django.domain.settings.rates import SECOND
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.queues.limits.plans import read_plans
from vtrr_django.queues.limits.settings import read_each
from vtrr_django.queues.stats.durations import duration
from vtrr_django.queues.stats.unblocking import STARVING_SECONDS

_MAX_CHECKED, _MAX_NAMES = 50, 3


def starving_finding(probe: Probe, depth: QueueStats) -> Finding | None:
    """Name the tenants that workers skip. They fall behind, so they are soon the next ones."""
    engine = probe.queue.engine
    if depth.oldest_wait_seconds < STARVING_SECONDS or depth.paused or not engine.transaction_alias:
        return None
    late = [t for t in probe.waiting if t.may_run and probe.ready_seconds(t) >= STARVING_SECONDS]
    keys = [tenant.partition_key for tenant in sorted(late, key=lambda one: one.virtual_time)]
    query = partial(engine.stuck_partitions, keys[:_MAX_CHECKED])
    locked = probe.query_store(query, "checking tenants for locks") or []
    waits = {t.partition_key: probe.wait_seconds(t, 0.0) for t in late if t.partition_key in locked}
    if not (stuck := [key for key in locked if waits[key] >= STARVING_SECONDS]):
        return None
    message = (
        f"An open database transaction has locked these tenants, so their jobs cannot start: "
        f"{_names(stuck)}. If this continues, end that transaction."
    )
    return finding("starving", "warning", message, tenants=len(stuck), partition_key=stuck[0])


def limits_finding(probe: Probe) -> Finding | None:
    """Name the tenants whose limits cannot be read. Workers throttle them after each attempt."""
    if not (config := probe.queue.config).has_plans:
        return None
    throttled = [t for t in probe.waiting if t.throttled_until or (t.available_at and not t.rate)]
    keys = [tenant.partition_key for tenant in throttled[:_MAX_CHECKED]]
    _, errors = read_each(partial(read_plans, config), keys)
    if not (stuck := list(errors)):
        return None
    message = (
        f"The limits of these tenants cannot be read, so their jobs may never start: "
        f"{_names(stuck)}. Fix the function, or purge their jobs. {errors[stuck[0]]}"
    )
    return finding("limits", "warning", message, tenants=len(stuck), partition_key=stuck[0])


def _names(keys: Sequence[str]) -> str:
    names = ", ".join(map(repr, keys[:_MAX_NAMES]))
    return f"{names} and {len(keys) - _MAX_NAMES} more" if keys[_MAX_NAMES:] else names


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


def paused_tasks_finding(depth: QueueStats) -> Finding | None:
    """List the paused tasks, if any. An operator has chosen that, so the status is "ok"."""
    if not (names := depth.task_pauses.names):
        return None
    return finding("paused_tasks", "ok", f"Paused tasks: {', '.join(names)}.", tasks=len(names))
