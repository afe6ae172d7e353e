"""Check that a queue has left no jobs or tenant settings in another store."""

from __future__ import annotations

from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding
from vtrr_django.queues import left_behind
from vtrr_django.reports import orphans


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
