"""A Redis queue whose database is on any store. See ``benchmarks.records``."""

from __future__ import annotations

import time
from collections.abc import Callable

from django.db import transaction

from benchmarks.sites.operations import one_argument, save_row
from benchmarks.sites.stores import gather_statistics
from benchmarks.sites.vtrr import clear, queue, send_no_ops, work
from vtrr_django.models import JobRecord

__all__ = ["clear", "send_no_ops"]


def _time(function: Callable[[], object], calls: int = 1) -> tuple[float, float]:
    """Return the mean seconds of a call, and this process's CPU time during it."""
    started, cpu = time.perf_counter(), time.process_time()
    for _ in range(calls):
        function()
    return (time.perf_counter() - started) / calls, (time.process_time() - cpu) / calls


def enqueue_at_once(n: int, calls: int) -> tuple[float, float]:
    """Time calls that enqueue ``n`` jobs outside a transaction."""
    items = [{"args": [number]} for number in range(n)]
    one_argument.queue("acme", items[:1])  # Connect, and load the scripts.
    return _time(lambda: one_argument.queue("acme", items), calls)


def upload(n: int, calls: int) -> tuple[float, float]:
    """Time transactions that save a row and enqueue ``n`` jobs."""
    items = [{"args": [number]} for number in range(n)]

    @transaction.atomic
    def view() -> None:
        save_row(0)
        one_argument.queue("acme", items)

    return _time(view, calls)


def run_all() -> tuple[float, float]:
    """Time a worker until it has run and archived every job."""
    gather_statistics()
    measured = _time(lambda: work(burst=True))
    if count_ready() or JobRecord.objects.exists():
        raise RuntimeError("The worker has left jobs or their records.")
    return measured


def fill(n: int, tenants: int) -> None:
    """Enqueue jobs, and let maintenance confirm that Redis has them."""
    send_no_ops(n, tenants)
    gather_statistics()
    queue.reclaim()
    gather_statistics()


def reclaim() -> tuple[float, float]:
    return _time(queue.reclaim)


def count_ready() -> int:
    return queue.engine.stats().ready
