"""Moved to ``models``."""

from vtrr_django.engines.sql.models import AVERAGE, COMPLETED, FAILED, JOB, PARTITION, QUEUE

__all__ = ["AVERAGE", "COMPLETED", "FAILED", "JOB", "PARTITION", "QUEUE"]
