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


def _counted(bench: Bench) -> str:
    return "statements" if bench.store == "mariadb" else "transactions"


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
    return {_counted(bench): (after - before) / seconds, "connections": connections, "pickup": wait}


def measure(bench: Bench) -> Iterator[Result]:
    """Compare an idle worker's transactions, connections and pickup with 30 queues and with one."""
    many, one = _library(f"{QUEUES} queues", QUEUES), _library("one queue", 1)
    pairs = [(many, one)]
    if bench.baseline:
        checkout = str(bench.baseline.resolve())
        pairs += [
            (many, _library(f"baseline, {QUEUES} queues", QUEUES, checkout)),
            (one, _library("baseline, one queue", 1, checkout)),
        ]
    libraries = list(dict.fromkeys(library for pair in pairs for library in pair))
    runs = bench.measure(libraries, partial(_run, bench))
    for side, other in pairs:
        for what, unit in (
            (_counted(bench), "{:.1f}/s".format),
            ("connections", "{:.0f}".format),
            ("pickup", milliseconds),
        ):
            ours, theirs = runs[side][what], runs[other][what]
            yield compare(f"{side.name}: {what}", unit, ours, other.name, theirs)
