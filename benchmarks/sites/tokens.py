"""The same as ``rates``, with weights. See ``benchmarks.tokens``."""

from __future__ import annotations

import time
from typing import Any

from benchmarks.sites import jobs
from benchmarks.sites.rates import app, work
from vtrr_django import get_queue
from vtrr_django.conf import get_settings

__all__ = ["work"]

app.conf["CELERY_DB_REUSE_MAX"] = 10_000  # Otherwise, each trigger reconnects to the database.


def spend(self: Any, seconds: float) -> None:
    """Report the time of the lease, which is the one that a rate's guarantee is about."""
    job = self.request.vtrr_job
    leased_at = job.lease_expires_at.timestamp() - get_queue(job.queue).config.lease_seconds
    jobs.report(leased_at, job.partition_key)
    time.sleep(seconds)


_tasks = {one: get_queue(one).task(spend, name=f"spend_{one}") for one in get_settings().queues}


def send(queue: str, tenant: str, n: int, seconds: float, weight: int) -> None:
    _tasks[queue].queue(tenant, [{"args": [seconds], "weight": weight}] * n)
