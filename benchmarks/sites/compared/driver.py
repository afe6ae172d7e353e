"""The calls that the benchmark makes to the library named in ``settings.MORE``."""

from __future__ import annotations

import importlib
import random
import time

from django.conf import settings

from benchmarks.sites import common
from benchmarks.sites.common import gather_statistics, prepare

__all__ = ["gather_statistics", "prepare"]

TENANTS = 10

library = importlib.import_module(f"{__package__}.{settings.MORE['library']}")


def clear() -> None:
    """Delete all jobs and their history."""
    common.empty_tables()
    library.clear()


def enqueue(n: int) -> float:
    """Enqueue no-op jobs one at a time, and return the seconds that it took."""
    tenants = [f"tenant {number % TENANTS}" for number in range(n)]
    started = time.perf_counter()
    for tenant in tenants:
        library.send_no_op(tenant)
    return time.perf_counter() - started


def trickle(n: int, pause: float, seconds: float) -> None:
    """Enqueue the small tenant's jobs. Random pauses keep them out of step with any polling."""
    pauses = random.Random(n)
    for _ in range(n):
        time.sleep(pause * pauses.uniform(0.5, 1.5))
        library.send_timed("small", seconds)


def __getattr__(name: str) -> object:
    return getattr(library, name)
