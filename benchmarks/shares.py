"""Measure how ``COST="runtime"`` divides worker time on each runner, and what it costs."""

from __future__ import annotations

import contextlib
import math
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

from benchmarks import databases, traces
from benchmarks.harness import Bench, Deployment, Measurements, per_second
from benchmarks.results import Result, compare, milliseconds, rate
from benchmarks.stage import RUNNERS, Runner, Stage, stage
from benchmarks.traces import Job

SLOTS = 4


@contextlib.contextmanager
def _stage(bench: Bench, runner: Runner, slots: int, **queue: Any) -> Iterator[Stage]:
    library = runner.library(runner.name, slots, COST="runtime", **queue)
    with bench.deploy(library) as deployment, stage(deployment, runner, slots) as started:
        yield started


def _backlog(tenant: str, seconds: float, work: float) -> list[Job]:
    return [Job(0, tenant, seconds)] * math.ceil(work / seconds)


def _divide(bench: Bench, runner: Runner, share: int, slots: int) -> Iterator[Result]:
    """Two tenants have backlogs of 1 s and of 20 ms jobs."""
    if slots < runner.workers:
        return
    seconds = bench.size(16 if slots < SLOTS else 8)
    work = slots * (seconds + 2)
    with _stage(bench, runner, slots, SHARES={"slow": share}) as one:
        one.call("pause")
        one.send(_backlog("slow", 1, work) + _backlog("quick", 0.02, work * 1.2 / (1 + share)))
        one.call("resume")
        start = min(job.started for job in one.played(1, 30))
        time.sleep(seconds)
        used = traces.seconds_by_tenant(one.played(), start, start + seconds)
    what = f"{runner.name}: time for 1 s jobs beside 20 ms jobs, shares {share}:1, {slots} slots"
    yield Result(what, f"{used['slow'] / sum(used.values()):.0%}")


def _idle_capacity(bench: Bench, runner: Runner) -> Iterator[Result]:
    """A tenant runs three 12 s jobs on an idle worker, and another floods before they end."""
    seconds = bench.size(12, least=2)
    flood = [Job(seconds - 1.5, "flood", 0.25)] * 200
    with _stage(bench, runner, SLOTS) as one:
        one.send([*[Job(0, "early", seconds)] * 3, *flood, Job(seconds + 0.5, "early", 0)])
        while len(own := [job for job in one.played() if job.tenant == "early"]) < 4:
            one.played(len(one.played()) + 1, 30)
    what = f"{runner.name}: wait of a tenant that has used idle slots"
    yield Result(what, milliseconds(own[-1].started - own[-1].sent))


def _reserve(bench: Bench, runner: Runner) -> Iterator[Result]:
    """Two tenants flood with 8 s jobs, and newcomers arrive before and after the first ones end."""
    seconds = bench.size(8, least=2)
    newcomers = [Job(seconds * part, f"new {part}", 0) for part in (0.25, 0.6, 1.25)]
    with _stage(bench, runner, SLOTS, RESERVE=1) as one:
        one.send([Job(0, "a", seconds), Job(0, "b", seconds)] * 10 + newcomers)
        played = one.played(6 + len(newcomers), 5 * seconds)
    waits = [job.started - job.sent for job in played if job.tenant.startswith("new")]
    start = min(job.started for job in played)
    used = traces.seconds_by_tenant(played, start, start + 1.25 * seconds)
    slots = (used["a"] + used["b"]) / (1.25 * seconds)
    what = f"{runner.name}: longest wait beside two floods, RESERVE=1"
    text = milliseconds(max(waits)) if len(waits) == len(newcomers) else f"over {seconds} s"
    yield Result(what, f"{text}, floods on {slots:.1f} slots")


def _no_ops(bench: Bench, runner: Runner) -> Iterator[Result]:
    """Ten tenants' jobs do nothing, on one slot for each worker."""
    count = bench.size(4000 if runner.module == "vtrr" else 1500, least=10)
    jobs = [Job(0, f"tenant {number % 10}", 0) for number in range(count)]

    def run(deployment: Deployment) -> Measurements:
        with stage(deployment, runner, runner.workers) as one:
            one.call("pause")
            one.send(jobs)
            one.call("resume")
            starts = [job.started for job in one.played(count, 120)]
        return {"rate": per_second(starts, jobs_per_report=1)}

    sides = [runner.library(cost, runner.workers, COST=cost) for cost in ("runtime", "weight")]
    ours, theirs = (found["rate"] for found in bench.measure(sides, run).values())
    yield compare(f'{runner.name}: no-op jobs, "runtime"', rate, ours, '"weight"', theirs)


CASES: dict[str, Callable[[Bench, Runner], Iterator[Result]]] = {
    "equal": partial(_divide, share=1, slots=SLOTS),
    **{f"unequal {n}": partial(_divide, share=3, slots=n) for n in (1, 2, 4, 16)},
    "idle": _idle_capacity,
    "reserve": _reserve,
    "no-op": _no_ops,
}


def measure(bench: Bench) -> Iterator[Result]:
    """Measure shares of worker time and waits with COST="runtime", on each runner."""
    for runner in RUNNERS:
        if runner.module != "vtrr" and databases.why_missing("redis"):
            continue
        for name, case in CASES.items():
            if bench.only in f"{runner.name} {name}":
                yield from case(bench, runner)
