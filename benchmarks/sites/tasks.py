"""vtrr-django's tasks for ``benchmarks.crashes`` and ``benchmarks.computing``.

The worker discovers this module by its name.
"""

from __future__ import annotations

import time
from typing import Any

from benchmarks.sites import jobs
from benchmarks.sites.vtrr import clear, queue
from vtrr_django.models import FailedJob

__all__ = ["clear"]


@queue.task
def short(self: Any, number: int) -> None:
    jobs.short(number)


@queue.task
def bad(self: Any, fault: str) -> None:
    jobs.bad(fault)


@queue.task(time_limit=1)
def limited(self: Any, fault: str) -> None:
    jobs.bad(fault)


@queue.task
def render(self: Any, page_seconds: float) -> None:
    jobs.render(page_seconds)


@queue.task
def query(self: Any, count: int, sent_at: float) -> None:
    jobs.query(count, sent_at)


def send_render(page_seconds: float) -> None:
    render.enqueue(page_seconds, partition_key="large")


def send_queries(count: int) -> None:
    query.enqueue(count, time.time(), partition_key="small")


def send_short(tenant: str, number: int) -> None:
    short.enqueue(number, partition_key=tenant)


def send_bad(fault: str) -> None:
    (limited if fault == "hang" else bad).enqueue(fault, partition_key="bad")


def live_jobs() -> int:
    depth = queue.engine.depth()
    return depth.ready + depth.scheduled + depth.leased


def failures() -> list[tuple[str, str]]:
    queue.engine.archive()
    return list(FailedJob.objects.values_list("partition_key", "reason"))
