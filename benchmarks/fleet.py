"""Measure one queue with thousands of slots and hundreds of tenants."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from functools import partial
from statistics import median
from typing import Any

from benchmarks import traces
from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, compare, milliseconds
from benchmarks.stage import Stage
from benchmarks.traces import Job, Played

WORKERS, SLOTS_EACH, TENANTS = 8, 250, 600
JOB_SECONDS, MEASURED_SECONDS, NEW_TENANTS = 8, 32, 20


def _jain(values: Sequence[float]) -> float:
    """Return Jain's fairness index, which is 1 if all values are equal."""
    return sum(values) ** 2 / (len(values) * sum(value**2 for value in values))


def _most_jobs_before(new: Played, played: Sequence[Played]) -> int:
    """Return the most jobs that any one tenant started while this one waited."""
    starts = Counter(job.tenant for job in played if new.sent < job.started < new.started)
    return max(starts.values(), default=0)


def _run(bench: Bench, deployment: Deployment) -> Measurements:
    each, tenants, stage = bench.size(SLOTS_EACH), bench.size(TENANTS), Stage(deployment)
    slots, seconds = WORKERS * each, min(MEASURED_SECONDS, bench.size(MEASURED_SECONDS, least=4))
    jobs = math.ceil(slots / tenants * (seconds / JOB_SECONDS + 5))
    stage.call("send_backlogs", tenants=tenants, jobs=jobs, seconds=JOB_SECONDS)
    deadlocks = stage.call("count_deadlocks")
    with deployment.worker(count=WORKERS, concurrency=each):
        stage.played(slots, 120)
        time.sleep(JOB_SECONDS)
        start = time.time()
        stage.send([Job(seconds * n / NEW_TENANTS, f"new {n}", 0) for n in range(NEW_TENANTS)])
        time.sleep(JOB_SECONDS / 2)
        played = stage.played()
        warnings = len((deployment.logs / "warnings").read_text().splitlines())
        stage.call("pause")
        time.sleep(JOB_SECONDS)  # Otherwise each worker in turn would wait for its jobs.
    used = traces.seconds_by_tenant(played, start, start + seconds)
    new = [job for job in played if job.tenant.startswith("new")]
    waits = [job.started - job.sent for job in new]
    return {
        "used": sum(used.values()) / (slots * seconds),
        "jain": _jain([used.get(str(tenant), 0.0) for tenant in range(tenants)]),
        "wait": max(waits) if len(waits) == NEW_TENANTS else math.inf,
        "before": max((_most_jobs_before(job, played) for job in new), default=0),
        "deadlocks": stage.call("count_deadlocks") - deadlocks,
        "warnings": warnings,
    }


def measure(bench: Bench) -> Iterator[Result]:
    """Run 8 s jobs of 600 tenants on eight workers of 250 slots, with each COST."""
    slots, runtime = WORKERS * bench.size(SLOTS_EACH), {"COST": "runtime"}
    variants: dict[str, dict[str, Any]] = {
        '"runtime"': runtime,
        "RESERVE": runtime | {"RESERVE": 1, "MAX_CONCURRENCY": slots},
        "LIMIT": runtime | {"LIMIT": slots},
    }
    weight = Library('"weight"', "fleet", {"default": {"COST": "weight"}})
    sides = [
        Library(name, "fleet", {"default": queue})
        for name, queue in variants.items()
        if bench.only in name
    ]
    if bench.baseline:
        checkout = str(bench.baseline.resolve())
        sides.append(Library("baseline", "fleet", {"default": runtime}, checkout=checkout))
    runs = bench.measure([weight, *sides], partial(_run, bench))
    for side in sides:
        ours, theirs = runs[side]["used"], runs[weight]["used"]
        yield compare(f"{side.name}: slots in use", "{:.1%}".format, ours, weight.name, theirs)
    for side, found in runs.items():
        wait = max(found["wait"])
        yield Result(f"{side.name}: Jain's index of worker time", f"{median(found['jain']):.3f}")
        yield Result(
            f"{side.name}: longest wait of a new tenant",
            milliseconds(wait) if wait < math.inf else "past the end",
        )
        if wait < math.inf:
            what = f"{side.name}: most jobs of one tenant before a new one"
            yield Result(what, f"{max(found['before']):.0f}")
        counts = f"{sum(found['deadlocks']):.0f}, {sum(found['warnings']):.0f}"
        yield Result(f"{side.name}: deadlocks, warnings", counts)
