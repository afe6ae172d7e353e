"""The result of an estimate, which ``stats/forecast.py`` calculates."""

from dataclasses import dataclass
from datetime import datetime, timedelta


@dataclass(frozen=True, kw_only=True, slots=True)
class Estimate:
    """When some jobs will probably have finished.

    Attributes:
        jobs: The number of jobs that must finish first.
        per_second: How many of the tenant's jobs recently finished per second.
    """

    jobs: int
    per_second: float
    remaining: timedelta
    finishes_at: datetime
