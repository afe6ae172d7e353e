"""The same with a second task, whose jobs alternate with those of the first."""

from __future__ import annotations

from typing import Any

from benchmarks.sites import jobs
from benchmarks.sites.triggers import TENANTS, app, queue, stamp

__all__ = ["app"]


@queue.task
def other_stamp(self: Any, seconds: float) -> None:
    jobs.stamp(seconds)


def send_stamps(n: int, seconds: float) -> None:
    for tenant in range(TENANTS):
        task = other_stamp if tenant % 2 else stamp
        task.queue(f"tenant {tenant}", [{"args": [seconds]}] * (n // TENANTS))
