"""Letting time pass for what has ended."""

from __future__ import annotations

from datetime import timedelta

from django.db.models import BigIntegerField, F, Value

from vtrr_django.engines.shared.history import MIN_RETENTION_SECONDS
from vtrr_django.models import CompletedJob, FailedJob, JobKey


def bigint(number: float) -> Value:
    """Return a 64-bit operand for ``F()``. With server-side binding, a plain int has 32 bits."""
    return Value(round(number), BigIntegerField())


def age_history(
    queue: str, database: str = "default", seconds: float = MIN_RETENTION_SECONDS + 1
) -> None:
    """Have all that is in the history of a queue ended so much earlier."""
    earlier = timedelta(seconds=seconds)
    for rows, column in (
        (CompletedJob.objects.using(database).filter(queue=queue), "completed_at"),
        (FailedJob.objects.using(database).filter(queue=queue), "failed_at"),
        (JobKey.objects.using(database).filter(queue=queue), "ended_at"),
    ):
        rows.update(**{column: F(column) - earlier})
