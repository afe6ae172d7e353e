"""Measure the fair order under ``COST="weight"`` while several workers' leases overlap."""

from __future__ import annotations

import time
from collections import Counter
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from statistics import median

from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, rate
from benchmarks.stage import Stage

SLOTS, SECONDS = 8, 5


def _run(
    bench: Bench, deployment: Deployment, tenants: int, job_seconds: float, users: int
) -> Measurements:
    seconds = bench.size(SECONDS)
    jobs = round(SLOTS / job_seconds * (seconds + 1) * 2 / tenants)
    deployment.producer.call("send_backlogs", tenants=tenants, jobs=jobs, seconds=job_seconds)
    with deployment.worker(count=2, concurrency=SLOTS // 2):
        stage = Stage(deployment)
        stage.played(SLOTS, 60)
        began = time.time()
        places = stage.call("send_users", count=users * seconds, seconds=seconds)
        ended = time.time()
        starts = Counter(job.tenant for job in stage.played() if began <= job.started < ended)
    return {
        "ratio": starts["0"] / max(1, starts["1"]),
        "place": max(places, default=0),
        "rate": starts.total() / (ended - began),
    }


def measure(bench: Bench) -> Iterator[Result]:
    """Measure shares and new tenants' places with COST="weight", on two workers of 4 slots."""
    cases = {
        "jobs of shares 10:1": ("ratio", 10, 2, 0.05, 0),
        "the same beside 20 new tenants a second": ("ratio", 10, 2, 0.05, 20),
        "most jobs of one backlog before a new tenant": ("place", 1, 10, 0.002, 10),
    }
    for name, (score, share, tenants, job_seconds, users) in cases.items():
        if bench.only not in name:
            continue
        queue = {"COST": "weight", "SHARES": {"0": share}}
        sides = [Library("vtrr-django", "fleet", {"default": queue})]
        if bench.baseline:
            sides.append(replace(sides[0], name="baseline", checkout=str(bench.baseline.resolve())))
        run = partial(_run, bench, tenants=tenants, job_seconds=job_seconds, users=users)
        ours, *baseline = (
            f"{min(found[score]):.1f} to {max(found[score]):.1f}, at {rate(median(found['rate']))}"
            for found in bench.measure(sides, run).values()
        )
        yield Result(name, ours, f"baseline {baseline[0]}" if baseline else "")
