"""Run the same ``@task`` functions on ``FairBackend`` and on django-tasks-db."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from benchmarks.peers import PEER
from benchmarks.results import Bench, Result, Target, rate
from benchmarks.worker import run_pairs

BACKLOG, LIGHT_JOBS, PAUSE, JOB_SECONDS = 10_000, 100, 0.05, 0.001

STAGES = {
    "enqueue": (("enqueue",), Target(bound=1)),
    "run": (("work",), None),
    "enqueue and run": (("enqueue", "work"), Target(bound=3)),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Measure no-op tasks. Both sides store every result."""
    if bench.peer is None:
        return
    with bench.vtrr_on(bench.databases.new(bench.kind), "fair_tasks") as ours:
        jobs, pairs = run_pairs(bench, ours)
    for what, (stages, target) in STAGES.items():
        seconds = [[sum(side[stage] for stage in stages) for side in pair] for pair in pairs]
        yield Result(
            database=bench.kind,
            what=f"@task: {what} {jobs:,} no-op tasks",
            ours=rate(jobs / median(pair[0] for pair in seconds)),
            other=f"{PEER} {rate(jobs / median(pair[1] for pair in seconds))}",
            ratios=[theirs / ours for ours, theirs in seconds],
            target=target if bench.kind in ("sqlite", "postgres") else None,
        )


def measure_fairness(bench: Bench) -> Iterator[Result]:
    """Measure the longest wait of a tenant who enqueues while another's backlog is running."""
    database = bench.databases.new(bench.kind)
    with (
        bench.vtrr_on(database, "fair_tasks") as worker,
        bench.vtrr_on(database, "fair_tasks") as producer,
    ):
        worker.call("prepare")
        producer.call("flood", n=BACKLOG, seconds=JOB_SECONDS)
        worker.start("work_timed_jobs")
        producer.call("trickle", n=LIGHT_JOBS, pause=PAUSE, seconds=JOB_SECONDS)
        waits = worker.result()["waits"]
    longest = max(waits["light"])
    yield Result(
        database=bench.kind,
        what=f"@task: light tenant's longest wait behind {BACKLOG:,} tasks",
        ours=f"{longest * 1000:,.0f} ms",
        other="one second",
        ratios=[longest],
        target=Target(bound=1, at="most"),
    )
