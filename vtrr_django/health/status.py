"""Decide the state of a queue or tenant, which the admin, dashboard, metrics and commands show."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from django.utils.translation import gettext, ngettext

from vtrr_django.domain.formats import format_count
from vtrr_django.domain.job import Due, PartitionStats, QueueStats
from vtrr_django.domain.settings.rates import Rate
from vtrr_django.domain.values import pluralize
from vtrr_django.health.probe import Probe, has_waiting_jobs
from vtrr_django.health.schedules import unserved_schedules
from vtrr_django.health.workers import (
    STALL_SECONDS,
    idle_seconds,
    is_recent,
    within_max_wait,
    workers_finding,
)
from vtrr_django.queues.explain.queue_reasons import how_to_start_worker
from vtrr_django.queues.stats.durations import duration
from vtrr_django.queues.stats.reader import QueueActivity, StatisticsReader

QUEUE_STATES: Final = ("unavailable", "paused", "no_workers", "rate_limited", "blocked", "active")
TENANT_STATES: Final = (
    "paused",
    "rate_limited",
    "at_limit",
    "waiting",
    "running",
    "scheduled",
    "idle",
)


def tenant_state(stats: PartitionStats) -> str:
    """Return one of ``TENANT_STATES``."""
    if stats.paused:
        return "paused"
    if stats.ready and stats.rate_limited:
        return "rate_limited"
    if stats.ready:
        return "waiting" if stats.may_run else "at_limit"
    if stats.leased:
        return "running"
    return "scheduled" if stats.scheduled else "idle"


def queue_state(probe: Probe) -> str:
    """Return one of ``QUEUE_STATES``."""
    stats, due = probe.limits, _why_waiting(probe)
    if stats is None or probe.error:
        return "unavailable"
    if stats.paused:
        return "paused"
    if probe.worker_count == 0 and (_needs_worker(probe, stats, due) or unserved_schedules(probe)):
        return "no_workers"
    if due.rate_limited:
        return "rate_limited"
    return "blocked" if due.held else "active"


def _why_waiting(probe: Probe) -> Due:
    """Combine the tenants' limits with the queue's own rate and throttle."""
    stats, due = probe.limits, probe.due
    if stats is None or not (stats.ready and stats.rate_limited):
        return due
    return Due(held=True, rate_limited=due.rate_limited or not due.held)


def _unserved_jobs(probe: Probe, stats: QueueStats, due: Due) -> int:
    """Count the running and ready jobs that should have a worker now."""
    return stats.leased + (0 if due.held or within_max_wait(probe, stats) else stats.ready)


def _needs_worker(probe: Probe, stats: QueueStats, due: Due) -> bool:
    return bool(_unserved_jobs(probe, stats, due) or (stats.scheduled and due.overdue))


def infer_due(probe: Probe, tenants: Sequence[PartitionStats], *, complete: bool) -> Due:
    """Return ``Engine.due()``, with fewer queries because the busiest tenants are loaded."""
    stats = probe.stats
    if stats is None or stats.paused or probe.error:
        return Due()
    waiting = [tenant for tenant in tenants if tenant.ready]
    blocked = bool(waiting) and not any(tenant.may_run for tenant in waiting)
    certain = complete or not blocked
    if certain:
        stats = replace(stats, ready=0, partitions_waiting=0)
    if probe.worker_count:  # Overdue jobs only matter without workers.
        stats = replace(stats, scheduled=0)
    due = probe.queue.engine.due(stats) if has_waiting_jobs(stats) else Due()
    by_rate = blocked and any(tenant.rate_limited for tenant in waiting)
    return replace(due, held=blocked, rate_limited=by_rate) if certain else due


def reached_limit(probe: Probe) -> int | None:
    """Return the queue's ``LIMIT`` if it keeps ready jobs from starting."""
    stats, limit = probe.stats, probe.queue.config.limit
    return limit if stats and stats.ready and limit and stats.leased >= limit else None


def state_summary(probe: Probe) -> str:
    """Explain in one line why a queue's jobs are not starting. Otherwise, return ""."""
    state, stats, due = queue_state(probe), probe.stats, _why_waiting(probe)
    if state == "paused":
        return "Running jobs will finish. No new jobs will start."
    if state == "no_workers" and stats is not None:
        return f"No active workers for {_unserved_work(probe, probe.limits or stats, due)}."
    if stats is not None and (end := stats.throttled_until):
        time = f"{end:%Y-%m-%d %H:%M:%S} UTC"
        return (
            f"Redis has restarted or lost data. Jobs start again at {time}."
            if stats.is_recovering
            else f"Throttled until {time}. Resuming the queue ends the throttle."
        )
    if state == "rate_limited":
        rate = None if probe.due.held else probe.queue.config.rate
        return (
            _rate_summary(rate.rate, probe.limits) if rate else "Waiting tenants are rate limited."
        )
    if limit := reached_limit(probe):
        return f"The queue has reached its LIMIT of {limit:,}."
    return "Waiting tenants are paused or at their limit." if state == "blocked" else ""


def _unserved_work(probe: Probe, stats: QueueStats, due: Due) -> str:
    if _needs_worker(probe, stats, due):
        return pluralize(_unserved_jobs(probe, stats, due) + stats.scheduled, "job")
    return pluralize(len(unserved_schedules(probe)), "overdue schedule")


def _rate_summary(rate: Rate, stats: QueueStats | None) -> str:
    if not (rate.by_weight and stats and (at := stats.available_at)):
        return f"Limited to {rate}."
    return f"Limited to {rate}. The next job can start at {at:%Y-%m-%d %H:%M:%S} UTC."


def queue_notes(probe: Probe) -> list[str]:
    """Explain in full why jobs are waiting and how to fix it."""
    stats, activity, notes = probe.limits, probe.activity, []
    if stats is None or activity is None:
        return []
    if stats.paused:
        return [gettext("This queue is paused. Running jobs will finish. No new jobs will start.")]
    if probe.due.rate_limited:
        notes.append(
            gettext(
                "Tenants are waiting for their rate or a throttle. Their jobs will start "
                "automatically. Open a tenant to change its rate or end its throttle."
            )
        )
    elif probe.due.held:
        notes.append(
            gettext(
                "Every tenant with ready jobs is paused or at its concurrency limit. Resume a "
                "tenant, raise its limit, or wait for its running jobs to finish."
            )
        )
    elif limit := reached_limit(probe):
        note = gettext(
            "This queue has reached its LIMIT of %(limit)s. The next job will start when a running "
            "job finishes."
        )
        notes.append(note % {"limit": format_count(limit)})
    if is_recent(activity.unknown_task_at, activity.now):
        notes.append(
            gettext(
                "Workers are postponing jobs whose task is not registered, or is refused. The "
                "worker log names the task and what to do. Unless it is refused or has moved to "
                "another queue, check that workers run the latest code, and that the tasks.py of "
                "an installed app imports it."
            )
        )
    if not activity.workers:
        notes += _no_worker_notes(probe, stats, activity, _why_waiting(probe))
    return notes


def _no_worker_notes(
    probe: Probe, stats: QueueStats, activity: QueueActivity, due: Due
) -> list[str]:
    queue, count = probe.queue, _unserved_jobs(probe, stats, due) + stats.scheduled
    if _needs_worker(probe, stats, due):
        need = ngettext("%(count)s job needs a worker.", "%(count)s jobs need a worker.", count)
    elif schedules := unserved_schedules(probe):
        need = ngettext(
            "%(count)s overdue schedule needs a worker.",
            "%(count)s overdue schedules need a worker.",
            count := len(schedules),
        )
    elif count:
        need = ngettext(
            "%(count)s scheduled job will need a worker.",
            "%(count)s scheduled jobs will need a worker.",
            count,
        )
    else:
        return []
    note = need % {"count": format_count(count)}
    if activity.worker_seen_at is None:
        seen = gettext("No worker was seen in the last day.")
    else:
        ago = duration((activity.now - activity.worker_seen_at).total_seconds())
        seen = gettext("A worker was last seen %(duration)s ago.") % {"duration": ago}
    notes = [f"{note} {seen} {how_to_start_worker(queue)}"]
    if stats.leased:
        notes.append(
            gettext(
                "If a worker has died, another worker or Celery beat reclaims its jobs once their "
                "leases expire. You can also click “Reclaim expired leases”."
            )
        )
    return notes


def stall_notes(probe: Probe, reader: StatisticsReader) -> list[str]:
    """Report active workers that start no jobs. This only runs queries if a stall is likely."""
    stats, activity = probe.stats, probe.activity
    if not (stats and activity and probe.workers) or stats.oldest_wait_seconds <= STALL_SECONDS:
        return []
    if is_recent(activity.unknown_task_at, activity.now):
        return []  # queue_notes() reports this.
    if any(w.holding or idle_seconds(w, activity.now) <= STALL_SECONDS for w in probe.workers):
        return []
    probe.totals = totals = probe.query_database(reader.totals, "reading statistics")
    finding = totals and workers_finding(probe, stats, totals)
    return [finding.sentence] if finding and finding.status != "ok" else []
