"""Check for jobs that are not in their queue's store: unsent, lost or left in another."""

from __future__ import annotations

from django.utils.translation import gettext

from vtrr_django.domain.formats import format_count
from vtrr_django.engines.shared import losses
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.queues import left_behind
from vtrr_django.queues.reports import orphans
from vtrr_django.queues.stats.durations import duration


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


def losses_finding(probe: Probe) -> Finding | None:
    """Warn for a day after jobs have vanished."""
    engine = probe.queue.engine
    found = probe.query_database(lambda: losses.find([engine]), "checking for lost jobs")
    if not found:
        return None
    return finding(
        "lost",
        "warning",
        " ".join(map(str, found)),
        jobs=sum(one.jobs for one in found),
        counted_at=min(one.counted_at for one in found),
    )


def orphans_finding(probe: Probe) -> Finding | None:
    """Warn about what a change of ``ENGINE``, ``URL`` or ``CACHE`` has left behind."""
    engine = probe.queue.engine
    found = probe.query_database(lambda: left_behind.find([engine]), "checking other stores")
    if not found:
        return None
    inventories = [one.inventory for one in found if one.inventory]
    return finding(
        "orphans",
        "warning",
        " ".join(orphans.warnings(found)),
        jobs=sum(one.jobs for one in inventories),
        tenants=len({key for one in inventories for key in one.tenants}),
    )
