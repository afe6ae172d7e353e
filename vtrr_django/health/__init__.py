"""Queue health: ``check_health()``, its view, and the state that each display shows."""

from vtrr_django.health.check import check_health
from vtrr_django.health.report import STATUSES, Finding, HealthReport, QueueHealth, Status
from vtrr_django.health.views import health
from vtrr_django.health.workers import check_workers

__all__ = [
    "STATUSES",
    "Finding",
    "HealthReport",
    "QueueHealth",
    "Status",
    "check_health",
    "check_workers",
    "health",
]
