"""Run hundreds of jobs that only wait, at once in one process."""

from __future__ import annotations

import time
from collections.abc import Iterator
from itertools import accumulate
from statistics import median

from benchmarks.agents import AgentFailed
from benchmarks.comparison import alternate
from benchmarks.libraries import PROCRASTINATE, VTRR, Deployment, peers_of
from benchmarks.results import Bench, Result, Target

SLOTS, JOB_SECONDS, JOBS_PER_SLOT, CAP_SECONDS = 500, 1.0, 10, 120

ROWS = {
    "share of the ideal rate": ("{:.0%}", Target(bound=0.9)),
    "most jobs at once": ("{:.0f}", Target(bound=SLOTS)),
    "most connections": ("{:.0f}", Target(bound=10, at="most")),
    "most memory": ("{:.0f} MB", Target(bound=200, at="most")),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Run a backlog of one-second jobs for ten tenants on a worker with 500 slots."""
    jobs = SLOTS * JOBS_PER_SLOT
    peers = [peer for peer in peers_of(bench) if peer == PROCRASTINATE]
    runs = alternate(bench, [VTRR, *peers], lambda deployment: _run(deployment, jobs))
    for what, (form, target) in ROWS.items():
        values = {library: [run[what] for run in found] for library, found in runs.items()}
        if what == "most connections" and bench.kind == "sqlite":
            continue
        yield Result(
            database=bench.kind,
            what=f"{SLOTS} slots, {what}",
            ours=form.format(median(values[VTRR])),
            other=", ".join(f"{peer.name} {form.format(median(values[peer]))}" for peer in peers),
            ratios=values[VTRR],
            target=target,
        )


def _run(deployment: Deployment, jobs: int) -> dict[str, float]:
    producer, connections, megabytes = deployment.producer, 0, 0.0
    producer.call("send_waits", n=jobs, seconds=JOB_SECONDS)
    before = producer.call("count_connections")
    with deployment.worker(concurrency=SLOTS) as worker:
        deadline = time.monotonic() + CAP_SECONDS
        while len(ends := deployment.reports(jobs, 0.2, "ends")) < jobs:
            if time.monotonic() > deadline:
                raise AgentFailed(f"Only {len(ends)} of {jobs} jobs ended in {CAP_SECONDS} s.")
            connections = max(connections, producer.call("count_connections") - before)
            megabytes = max(megabytes, worker.megabytes())
        starts = deployment.all_reports(jobs, name="starts")
    changes = sorted([(start, 1) for start in starts] + [(end, -1) for end in ends])
    return {
        # This includes the time to fill the slots, but not the time to load the project.
        "share of the ideal rate": jobs / SLOTS * JOB_SECONDS / (max(ends) - min(starts)),
        "most jobs at once": max(accumulate(change for _, change in changes)),
        "most connections": connections,
        "most memory": megabytes,
    }
