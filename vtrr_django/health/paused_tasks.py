"""List the paused tasks. An operator has chosen that, so it is no error."""

from __future__ import annotations

from vtrr_django.domain.job import QueueStats
from vtrr_django.health.report import Finding, finding


def paused_tasks_finding(depth: QueueStats) -> Finding | None:
    """Return a finding with the status "ok", or None if no task is paused."""
    if not (names := depth.task_pauses.names):
        return None
    return finding("paused_tasks", "ok", f"Paused tasks: {', '.join(names)}.", tasks=len(names))
