"""Decide which jobs may have crashed a worker."""

from __future__ import annotations

from vtrr_django.domain.config import QueueConfig
from vtrr_django.domain.job import LeasedJob

ALONE = "waiting to run alone"
"""The reason recorded when a suspect is postponed."""


def is_suspect(job: LeasedJob, config: QueueConfig) -> bool:
    """Return whether a job must run alone in a process, where a crash harms no other job.

    One expired lease is normal after a deployment, unless the next one would fail the job.
    """
    return job.timeouts > 1 or (job.timeouts == 1 and config.max_timeouts == 2)
