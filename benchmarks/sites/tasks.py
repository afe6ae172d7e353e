"""vtrr-django's tasks for ``benchmarks.crashes``. The worker discovers this module by its name."""

from __future__ import annotations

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
