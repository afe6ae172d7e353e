"""The calls that are the same for every library."""

from __future__ import annotations

import importlib
import random
import time

from django.conf import settings

from benchmarks.sites.stores import empty_tables, gather_statistics

TENANTS = 10

library = importlib.import_module(f"benchmarks.sites.{settings.MODULE}")


def reset() -> None:
    """Delete all jobs and their history. A library's ``clear()`` empties its other stores."""
    empty_tables()
    if hasattr(library, "clear"):
        library.clear()


def enqueue(n: int, tenants: int = TENANTS) -> float:
    """Enqueue no-op jobs one at a time, and return the seconds that it took."""
    keys = [f"tenant {number % tenants}" for number in range(n)]
    started = time.perf_counter()
    for key in keys:
        library.send_no_op(key)
    return time.perf_counter() - started


def enqueue_with_locks(n: int, locks: int) -> float:
    """Do the same for one tenant, whose jobs are divided between some locks."""
    started = time.perf_counter()
    for number in range(n):
        library.send_with_lock(f"document/{number % locks}")
    return time.perf_counter() - started


def burst() -> float:
    """Run a worker until the queue is empty, and return the seconds that it took."""
    gather_statistics()
    started = time.perf_counter()
    library.work(burst=True)
    return time.perf_counter() - started


def trickle(n: int, pause: float, seconds: float) -> None:
    """Enqueue the small tenant's jobs. Random pauses keep them out of step with any polling."""
    pauses = random.Random(n)
    for _ in range(n):
        time.sleep(pause * pauses.uniform(0.5, 1.5))
        library.send_timed("small", seconds)


def play(jobs: list[tuple[float, str, float]]) -> None:
    """Enqueue each of a trace's jobs when it arrives."""
    started = time.monotonic()
    for arrival, tenant, seconds in jobs:
        if (early := started + arrival - time.monotonic()) > 0:
            time.sleep(early)
        library.send_played(tenant, seconds)


def pause() -> None:
    library.queue.pause()


def resume() -> None:
    library.queue.resume()


def enqueue_in_turns(n: int, fault: str, bad_jobs: int) -> None:
    """Enqueue short and bad jobs in fair order, so that every library starts with that order."""
    for number in range(n):
        turn, tenant = divmod(number, TENANTS)
        library.send_short(f"tenant {tenant}", number)
        if tenant == TENANTS - 1 and turn < bad_jobs:
            library.send_bad(fault)
