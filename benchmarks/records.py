"""Measure what the database's record of a Redis queue costs, and restoring the queue from it."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Library, Measurements
from benchmarks.results import BenchmarkFailed, Result, compare, megabytes, milliseconds, rate

TENANTS = 1000


def _library(name: str, *, reliable: bool) -> Library:
    queues = {"default": {"RELIABLE_ENQUEUE": reliable}}
    return Library(name, "records", queues, has_broker=True, only_history=True)


RELIABLE = _library("vtrr-django", reliable=True)
REDIS_ONLY = _library("without it", reliable=False)


def reliable(bench: Bench) -> Iterator[Result]:
    """Enqueue and run jobs on Redis, with and without RELIABLE_ENQUEUE."""
    jobs = bench.size(10_000, step=REPORT_EVERY)
    sizes = {1: bench.size(200), 100: bench.size(20), jobs: 1}
    units = {"run no-op jobs": rate, "worker's CPU per 1,000 jobs": milliseconds}

    def run(deployment: Deployment) -> Measurements:
        call = deployment.producer.call
        found: Measurements = {}
        for function, what in (("enqueue_at_once", "enqueue"), ("upload", "save a row, enqueue")):
            for n, calls in sizes.items():
                seconds, cpu = call(function, n=n, calls=calls)
                found |= {f"{what} {n:,}": seconds, f"{what} {n:,}, CPU time": cpu}
            call("reset")
        call("send_no_ops", n=jobs)
        seconds, cpu = call("run_all")
        call("reset")
        return found | dict(zip(units, (jobs / seconds, 1000 * cpu / jobs), strict=True))

    runs = bench.measure([RELIABLE, REDIS_ONLY], run)
    for what, ours in runs[RELIABLE].items():
        unit = units.get(what, milliseconds)
        yield compare(what, unit, ours, REDIS_ONLY.name, runs[REDIS_ONLY][what])


def restore(bench: Bench) -> Iterator[Result]:
    """Flush Redis, and restore 100,000 and 10,000 jobs of 1,000 tenants."""
    tenants = bench.size(TENANTS)
    large, small = 100 * tenants, 10 * tenants

    def run(deployment: Deployment, n: int) -> Measurements:
        deployment.producer.call("fill", n=n, tenants=tenants)
        with deployment.process() as process:  # The enqueues must not count for its peak memory.
            process.call("reclaim")
            deployment.producer.call("clear")
            before = process.megabytes()
            seconds, cpu = process.call("reclaim")
            growth = process.peak_megabytes() - before
        if (ready := deployment.producer.call("count_ready")) != n:
            raise BenchmarkFailed(f"Restored {ready:,} of {n:,} jobs.")
        deployment.producer.call("reset")
        return {"time": seconds, "CPU time": cpu, "peak memory growth": growth}

    with bench.deploy(RELIABLE) as deployment:
        runs = bench.alternate([large, small], partial(run, deployment))
    for what, ours in runs[large].items():
        unit = megabytes if "memory" in what else "{:.2f} s".format
        yield compare(
            f"restore {large:,} jobs, {what}", unit, ours, f"{small:,} jobs", runs[small][what]
        )
