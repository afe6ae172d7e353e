"""Measure how much of a rate limit tenants get, and how a shared rate is divided."""

from __future__ import annotations

import time
from collections.abc import Iterator
from typing import Any, NamedTuple

from benchmarks.harness import Bench, Library
from benchmarks.results import Result

SECONDS, CONCURRENCY = 15, 8
SHARES = {"one": 1, "three": 3}


class Case(NamedTuple):
    """A limit, and the queue of each tenant. Their jobs take ``seconds``.

    A ``neighbor`` has no rate, and every tenth of its jobs is slow.
    """

    name: str
    per_second: int
    settings: dict[str, Any]
    tenants: dict[str, str]
    seconds: float = 0.0
    neighbor: bool = False


_ALONE, _TOGETHER = {"one": "default"}, {"one": "default", "three": "default"}
_APART, _SHARED = {"one": "default", "three": "other"}, {"RATE": "service", "SHARES": SHARES}
SERVICE_RATE = 20
CASES = [
    Case("a tenant's 50/s", 50, {"PARTITION_RATE": "50/s"}, _ALONE),
    Case("a tenant's 5/s burst 1", 5, {"PARTITION_RATE": "5/s burst 1"}, _ALONE),
    Case("a tenant's 5/s, jobs of 1 s", 5, {"PARTITION_RATE": "5/s"}, _ALONE, 1.0),
    Case(
        "a tenant's 20/s beside a flood", 20, {"PARTITION_RATE": {"one": "20/s"}}, _ALONE, 0, True
    ),
    Case("a shared 20/s in one queue", SERVICE_RATE, _SHARED, _TOGETHER),
    Case("a shared 20/s in two queues", SERVICE_RATE, _SHARED, _APART),
    Case("a shared 20/s in two queues, jobs of 0.2 s", SERVICE_RATE, _SHARED, _APART, 0.2),
]
RUNNERS = {"vtrr_worker": "rates", "Celery": "rates", "make_fair": "fair_rates"}


def measure(bench: Bench) -> Iterator[Result]:
    """Measure what tenants with backlogs get of a rate limit, under each kind of worker."""
    for runner, module in RUNNERS.items():
        for case in CASES:
            name, queues = f"{runner}: {case.name}", set(case.tenants.values())
            if bench.only in name and (
                runner != "make_fair" or not (len(queues) > 1 or case.neighbor)
            ):
                library = Library(
                    name,
                    module,
                    {
                        queue: case.settings
                        | {"CELERY_QUEUE": queue if runner == "Celery" else None}
                        for queue in queues
                    },
                    has_broker=runner != "vtrr_worker",
                    settings={"RATES": {"service": f"{SERVICE_RATE}/s"}},
                )
                yield _run(bench, library, case)


def _run(bench: Bench, library: Library, case: Case) -> Result:
    """Count the jobs that start in a fixed time, after the first bursts."""
    seconds = bench.size(SECONDS, least=2)
    with bench.deploy(library) as deployment, deployment.worker(concurrency=CONCURRENCY):
        if case.neighbor:
            deployment.producer.call("send_mixed", n=(seconds + 5) * 1000)
        for tenant, queue in case.tenants.items():
            n = (seconds + 15) * case.per_second
            deployment.producer.call("send", queue=queue, tenant=tenant, n=n, seconds=case.seconds)
        for tenant in case.tenants:
            deployment.all_reports(1, 30, name=tenant)
        began = time.time() + 2
        time.sleep(2 + seconds)
        counts = [
            sum(began <= at < began + seconds for at in deployment.reports(0, 0, tenant))
            for tenant in case.tenants
        ]
    text = f"{sum(counts) / seconds / case.per_second:.1%} of the rate"
    if len(counts) > 1:
        text += f", divided {' to '.join(f'{count / sum(counts):.1%}' for count in counts)}"
    return Result(library.name, text)
