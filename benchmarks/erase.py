"""Measure how long erasing a large tenant delays another tenant's jobs.

One ``vtrr_worker`` with the default settings runs the other tenant's backlog of 5 ms jobs.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import pairwise

from benchmarks.harness import Bench, Library
from benchmarks.results import BenchmarkFailed, Result, milliseconds

LIBRARY = Library("vtrr-django", "erase", {"default": {"COMPLETED_RETENTION": None}})

ROWS, OTHER_JOBS, JOB_SECONDS = 200_000, 20_000, 0.005
BASELINE_SECONDS = 2


def measure(bench: Bench) -> Iterator[Result]:
    """Erase a tenant with 200,000 rows while a worker runs another tenant's jobs."""
    rows = bench.size(ROWS, step=5)
    with bench.deploy(LIBRARY) as deployment:
        call = deployment.producer.call
        call("fill", n=rows // 5)
        call("send_others", n=bench.size(OTHER_JOBS, least=2000), seconds=JOB_SECONDS)
        with deployment.worker():
            deployment.all_reports(1)
            time.sleep(BASELINE_SECONDS)
            started = time.time()
            deleted = call("erase")
            ended = time.time()
            count = len(deployment.reports(0, 0))
            times = deployment.all_reports(count + 1, seconds=10)
    if deleted != rows:
        raise BenchmarkFailed(f"Erased {deleted:,} of {rows:,} rows.")
    gaps = [(later, later - earlier) for earlier, later in pairwise(times)]
    before = max(gap for at, gap in gaps if at < started)
    during = max(gap for at, gap in gaps if at >= started)
    yield Result(f"erase a tenant with {rows:,} rows", f"{ended - started:.1f} s")
    yield Result(
        "longest gap between another tenant's jobs",
        milliseconds(during),
        f"before the erasure {milliseconds(before)}",
    )
