"""The same as ``rates``, with an ordinary Celery task and ``make_fair()``."""

from __future__ import annotations

from benchmarks.sites import celery as plain
from benchmarks.sites import fair_celery, jobs
from benchmarks.sites.fair_celery import clear
from vtrr_django import tenant as as_tenant

__all__ = ["clear"]

call = plain.app.task(jobs.call_service)


def send(queue: str, tenant: str, n: int, seconds: float) -> None:
    with as_tenant(tenant):
        for _ in range(n):
            call.delay(tenant, seconds)


def work(concurrency: int) -> None:
    fair_celery.work(f"--concurrency {concurrency}")
