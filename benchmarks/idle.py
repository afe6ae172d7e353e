"""Measure what an idle worker costs, depending on its number of queues."""

from __future__ import annotations

import time
from collections.abc import Iterator
from functools import partial
from statistics import median

from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, compare, milliseconds

QUEUES = 30

SETTLE_SECONDS = 20
"""PostgreSQL can take ten seconds to count the transactions of the worker's start."""


def _library(name: str, count: int, checkout: str = "") -> Library:
    names = ["default", *(f"queue-{number}" for number in range(1, count))]
    return Library(name, "idle", {name: {"COST": "runtime"} for name in names}, checkout=checkout)


def _run(bench: Bench, deployment: Deployment) -> Measurements:
    call, seconds, jobs = deployment.producer.call, bench.size(60), bench.size(20)
    with deployment.worker(concurrency=4):
        deployment.all_reports(call("send_to_each_queue"))
        time.sleep(bench.size(SETTLE_SECONDS))
        before, _ = call("read_counters")
        time.sleep(seconds)
        after, connections = call("read_counters")
        call("trickle", n=jobs, pause=0.3, seconds=0)
        wait = median(deployment.all_reports(jobs, name="waits"))
    return {"transactions": (after - before) / seconds, "connections": connections, "pickup": wait}


def measure(bench: Bench) -> Iterator[Result]:
    """Compare an idle worker's transactions, connections and pickup with 30 queues and with one."""
    many, others = _library(f"{QUEUES} queues", QUEUES), [_library("one queue", 1)]
    if bench.baseline:
        others.append(_library("baseline", QUEUES, str(bench.baseline.resolve())))
    runs = bench.measure([many, *others], partial(_run, bench))
    for other in others:
        for what, unit in (
            ("transactions", "{:.1f}/s".format),
            ("connections", "{:.0f}".format),
            ("pickup", milliseconds),
        ):
            ours, theirs = runs[many][what], runs[other][what]
            yield compare(f"{many.name}: {what}", unit, ours, other.name, theirs)
