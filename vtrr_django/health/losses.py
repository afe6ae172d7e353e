"""Check that Redis has not lost a queue's jobs."""

from __future__ import annotations

from vtrr_django.engines.shared import losses
from vtrr_django.health.probe import Probe
from vtrr_django.health.report import Finding, finding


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
