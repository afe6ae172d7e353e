"""Measure how much of a rate by weight two tenants get, and how they divide it."""

from __future__ import annotations

import time
from collections.abc import Iterator

from benchmarks.harness import Bench, Library
from benchmarks.results import Result

SECONDS, WORKERS, CONCURRENCY, JOB_SECONDS = 60, 2, 4, 0.2
WEIGHTS = {"large": 3000, "small": 500}
CASES = {
    "60000/m in one queue": (60_000, ["default", "default"]),
    "60000/m in two queues": (60_000, ["default", "other"]),
    "600000/m in one queue": (600_000, ["default", "default"]),
    "600000/m in two queues": (600_000, ["default", "other"]),
}
"""The tokens per minute, and the queue of each tenant."""


def measure(bench: Bench) -> Iterator[Result]:
    """Measure what tenants with jobs of 3,000 and 500 tokens get of a rate, on two workers."""
    for runner in ("vtrr_worker", "Celery"):
        for case, (per_minute, queues) in CASES.items():
            if bench.only in (name := f"{runner}: {case}"):
                celery = runner == "Celery"
                library = Library(
                    name,
                    "tokens",
                    {
                        one: {"RATE": "api", "CELERY_QUEUE": one if celery else None}
                        for one in queues
                    },
                    has_broker=celery,
                    settings={"RATES": {"api": f"{per_minute}/m by weight"}},
                )
                yield _run(bench, library, per_minute // 60, queues)


def _run(bench: Bench, library: Library, per_second: int, queues: list[str]) -> Result:
    seconds = bench.size(SECONDS, least=4)
    with bench.deploy(library) as deployment, deployment.worker(WORKERS, concurrency=CONCURRENCY):
        for (tenant, weight), queue in zip(WEIGHTS.items(), queues, strict=True):
            n = (seconds + 15) * per_second // weight
            deployment.producer.call(
                "send", queue=queue, tenant=tenant, n=n, seconds=JOB_SECONDS, weight=weight
            )
        for tenant in WEIGHTS:
            deployment.all_reports(1, 30, name=tenant)
        began = time.time()
        time.sleep(seconds)
        starts = sorted(
            (at, weight) for key, weight in WEIGHTS.items() for at in deployment.reports(0, 0, key)
        )
    spent = [weight for at, weight in starts if began <= at < began + seconds]
    parts = (f"{spent.count(weight) * weight / sum(spent):.1%}" for weight in WEIGHTS.values())
    return Result(
        library.name,
        f"{sum(spent) / seconds / per_second:.1%} of the rate, divided {' to '.join(parts)}. It "
        f"was exceeded by at most {_excess(starts, per_second):,.0f} tokens (the burst and one job "
        f"are {per_second + max(WEIGHTS.values()):,}).",
    )


def _excess(starts: list[tuple[float, int]], per_second: int) -> float:
    """Return the most tokens that any period has used beyond the rate."""
    most = debt = previous = 0.0
    for at, weight in starts:
        debt = max(0.0, debt - (at - previous) * per_second) + weight
        most, previous = max(most, debt), at
    return most
