"""vtrr-django with batches. See ``benchmarks.batches``."""

from __future__ import annotations

import contextlib
import time
from typing import Any

from django.db import connection
from django.test.utils import CaptureQueriesContext

from benchmarks.sites import jobs
from benchmarks.sites.vtrr import clear, no_op, queue, send_no_ops, work

__all__ = ["clear", "send_no_ops", "work"]


@queue.task
def member(self: Any) -> None:
    jobs.stamp()


@queue.task
def callback(self: Any, batch: dict[str, Any]) -> None:
    jobs.report(time.time(), "callbacks")
    jobs.report(batch["completed"], "completed")


@queue.task
def report_progress(self: Any, calls: int) -> None:
    started = time.perf_counter()
    for done in range(calls):
        self.progress(done, calls, "Counting")
    jobs.report((time.perf_counter() - started) / calls)


def send_batch(n: int, delay: float = 0) -> str:
    with queue.batch(then=callback, partition_key="large") as batch:
        member.queue(tasks=[{"delay": delay}] * n)
    return batch.id


def send_no_op_members(n: int) -> None:
    with queue.batch(then=callback, partition_key="large"):
        send_no_ops(n)


def send_scheduled(tenants: int, n: int, in_batches: bool) -> None:
    """Give each tenant ``n`` jobs that are due in an hour, as a batch or as ordinary jobs."""
    for key in map(str, range(tenants)):
        block = queue.batch(then=callback, partition_key=key) if in_batches else None
        with block or contextlib.nullcontext():
            no_op.queue(key, [{"delay": 3600}] * n)


def send_progress(calls: int) -> None:
    report_progress.enqueue(calls, partition_key="large")


def read_counts(batch_id: str) -> tuple[int, float]:
    """Return the queries and the seconds that ``find_batch()`` takes."""
    with CaptureQueriesContext(connection) as queries:
        started = time.perf_counter()
        queue.find_batch(batch_id)
        return len(queries), time.perf_counter() - started


def cancel(batch_id: str) -> float:
    """Return the seconds that ``cancel_batch()`` takes."""
    started = time.perf_counter()
    queue.cancel_batch(batch_id)
    return time.perf_counter() - started


def check_batches() -> float:
    """Return the seconds that the regular check of all open batches takes."""
    started = time.perf_counter()
    queue.finish_batches()
    return time.perf_counter() - started
