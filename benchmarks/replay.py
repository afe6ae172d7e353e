"""Play a workload against real workers in compressed time, and compare the tenants' waits."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator, Sequence
from statistics import median
from typing import Any

from benchmarks import databases, traces
from benchmarks.chart import Curve
from benchmarks.harness import Bench
from benchmarks.results import BenchmarkFailed, Result
from benchmarks.stage import PLAIN_CELERY, WORKER, stage
from benchmarks.traces import Job, Played

GENERATED_SECONDS = 6 * 3600

SETTINGS: dict[str, dict[str, Any]] = {
    '"runtime", RESERVE=1': {"COST": "runtime", "RESERVE": 1},
    '"runtime"': {"COST": "runtime"},
    '"weight", RESERVE=1': {"COST": "weight", "RESERVE": 1},
    '"weight"': {"COST": "weight"},
}

_STAGGER = 2.0
"""The seconds between the sides' starts, so that their bursts don't compete for the processors."""


def workload(bench: Bench) -> list[Job]:
    """Return the jobs of ``--trace``, or else generated ones."""
    path, every, slots, _ = bench.replay
    if path:
        return traces.read(path, every)
    return traces.generate(slots, bench.size(GENERATED_SECONDS))


def measure(bench: Bench) -> Iterator[Result]:
    """Play a trace of long and unequal jobs, and report each kind of tenant's waits.

    The jobs only sleep, so all sides run at the same time.
    """
    _, _, slots, speed = bench.replay
    jobs = workload(bench)
    sides = {
        WORKER.library(name, slots, **queue): WORKER
        for name, queue in SETTINGS.items()
        if bench.only in name and queue.get("RESERVE", 0) < slots
    }
    if bench.only in PLAIN_CELERY.name and not databases.why_missing("redis"):
        sides[PLAIN_CELERY.library(PLAIN_CELERY.name, slots)] = PLAIN_CELERY
    if not sides:
        raise BenchmarkFailed(f"No side of replay has {bench.only!r} in its name.")
    numbers = {tenant: f"{n}" for n, tenant in enumerate(dict.fromkeys(job.tenant for job in jobs))}
    fast = [Job(job.arrival / speed, numbers[job.tenant], job.seconds / speed) for job in jobs]
    longest = 60 + fast[-1].arrival + sum(job.seconds for job in fast)
    print(
        f"{len(jobs):,} jobs arrive in {fast[-1].arrival:.0f} s. Each 10 ms that the queue itself "
        f"needs looks like a wait of {speed / 100:g} s, so use a lower --speed for short jobs.",
        flush=True,
    )
    with bench.deploy_all(list(sides)) as deployments, contextlib.ExitStack() as stack:
        stages = {
            library.name: stack.enter_context(stage(deployments[library], runner, slots))
            for library, runner in sides.items()
        }
        for one in stages.values():
            one.send(fast, wait=False)
            time.sleep(min(_STAGGER, fast[-1].arrival))
        time.sleep(max(0.0, fast[-1].arrival - len(stages) * _STAGGER))
        played = {name: one.played(len(jobs), longest) for name, one in stages.items()}
    seconds = [job.seconds for job in jobs]
    yield Result(
        f"replay on {slots} slots, {speed:g} times as fast",
        f"{len(jobs):,} jobs of {_seconds(min(seconds))} to {_seconds(max(seconds))} "
        f"(median {_seconds(median(seconds))}), {len(numbers):,} tenants",
    )
    for name, found in played.items():
        yield from _report(bench, name, jobs, sorted(found, key=lambda job: job.sent))


def _seconds(seconds: float) -> str:
    return f"{seconds:,.0f} s" if seconds >= 1 else f"{seconds:.2g} s"


def _report(bench: Bench, name: str, jobs: Sequence[Job], played: list[Played]) -> Iterator[Result]:
    for kind, indexes in traces.kinds(jobs).items():
        waits = sorted((played[i].started - played[i].sent) * bench.replay.speed for i in indexes)
        spread = ", ".join(f"p{p} {_seconds(waits[len(waits) * p // 100])}" for p in (50, 90, 99))
        curve = Curve(kind, name, bench.store, waits)
        yield Result(f"{name}: wait of {kind} ({len(waits):,})", spread, curves=[curve])
    busy = traces.busy_while_waiting(played, bench.replay.slots)
    yield Result(f"{name}: slots in use while jobs wait", f"{busy:.0%}")
