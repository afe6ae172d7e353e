"""Check that the jobs that ``RELIABLE_ENQUEUE`` has saved in the database reach Redis."""

from __future__ import annotations

from django.utils.translation import gettext

from vtrr_django.domain.formats import format_count
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.stats.durations import duration


def unsent_finding(probe: Probe) -> Finding | None:
    """Warn about overdue jobs. This doesn't need Redis."""
    if (overdue := probe.unsent) is None:
        return None
    facts = {"jobs": overdue.jobs, "oldest_seconds": overdue.seconds}
    if warning := unsent_warning(probe):
        return finding("unsent", "warning", warning, **facts)
    return finding("unsent", "ok", "No unsent jobs are overdue.", **facts)


def unsent_warning(probe: Probe) -> str:
    """Describe a queue's overdue unsent jobs, or return "" if it has none."""
    if (overdue := probe.unsent) is None or not overdue.jobs:
        return ""
    return gettext(
        "Unsent jobs of queue %(queue)s: %(jobs)s. The oldest was saved in the database %(age)s "
        'ago. Workers and "manage.py vtrr_reclaim" send them once Redis is up and has room.'
    ) % {
        "queue": probe.queue.name,
        "jobs": format_count(overdue.jobs),
        "age": duration(overdue.seconds),
    }
