"""The part of ``neighbors`` in which five tenants' resumable jobs hold every slot.

Jobs sleep, and last four slices. ``--scale 10`` gives the default ``TIME_SLICE``.
"""

from __future__ import annotations

import math
import random
import time
from collections.abc import Iterator

from benchmarks.harness import Bench, Deployment, Library
from benchmarks.results import Result

TENANTS, SLICE_SECONDS, SLICES, ITEMS_PER_SLICE = 5, 3.0, 4, 100


def measure(bench: Bench) -> Iterator[Result]:
    """Measure the wait of new tenants, and what taking turns costs the long jobs."""
    length = SLICE_SECONDS * bench.scale
    job = {"items": SLICES * ITEMS_PER_SLICE, "seconds": length / ITEMS_PER_SLICE}
    for cost in ("weight", "runtime"):
        queues = {"default": {"TIME_SLICE": length, "COST": cost}}
        with bench.deploy(Library("vtrr-django", "neighbors", queues)) as deployment:
            with deployment.worker(concurrency=2):
                deployment.producer.call("send_long", tenants=1, plain=True, **job)
                deployment.producer.call("send_long", tenants=1, **job)
                [plain] = deployment.all_reports(1, 10 * SLICES * length + 60, "plain")
                deployment.all_reports(1, name="ends")
                yields = len(deployment.reports(0, 0, "starts")) - 1
                yield Result(f"yields of a job without a waiting neighbor ({cost})", f"{yields}")
            for slots in (4, 1):
                with deployment.worker(concurrency=slots):
                    deployment.producer.call("send_long", tenants=TENANTS, **job)
                    waits, seconds = _visit(deployment, length)
                where = f"{TENANTS} resumable jobs on {slots} slot{'s' * (slots > 1)} ({cost})"
                text = f"{max(waits, default=math.nan):.2f} s, of {len(waits)} newcomers"
                yield Result(f"longest wait beside {where}, {length:g} s slices", text)
                ratio = seconds / (math.ceil(TENANTS / slots) * plain)
                yield Result(f"time for {where}, relative to plain jobs", f"{ratio:.2f}×")


def _visit(deployment: Deployment, length: float) -> tuple[list[float], float]:
    """Send new tenants, one at a time. Return their waits, and the time for the long jobs."""
    patience, pauses = 2 * TENANTS * SLICES * length + 60, random.Random(1)
    began = deployment.all_reports(TENANTS, patience, "starts")[0]  # The last one was new too.
    waits: list[float] = []
    while not deployment.reports(0, 0, "ends"):
        time.sleep(pauses.uniform(0, length / 2))
        deployment.producer.call("send_newcomer", tenant=f"new {len(waits)}")
        waits = deployment.all_reports(len(waits) + 1, patience, "waits")
    return waits, max(deployment.all_reports(TENANTS, patience, "ends")) - began
