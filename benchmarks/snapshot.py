"""Run jobs beside a session that holds an old snapshot, as a report or a backup does."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial

from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Measurements, per_second
from benchmarks.results import Result, compare, rate
from benchmarks.workers import RUNTIME, WEIGHT

CASES = {"one tenant": (WEIGHT, 1), "ten tenants": (WEIGHT, 10), "ten with runtime": (RUNTIME, 10)}


def measure(bench: Bench) -> Iterator[Result]:
    """Compare the rate after 50,000 no-op jobs with and without an old snapshot."""
    before = bench.size(50_000, step=REPORT_EVERY)
    timed = bench.size(5000, step=REPORT_EVERY)

    def run(deployment: Deployment, tenants: int, holds: bool) -> Measurements:
        deployment.producer.call("send_no_ops", n=before + timed, tenants=tenants)
        if holds:
            deployment.producer.call("hold_snapshot")
        with deployment.worker():
            times = deployment.all_reports((before + timed) // REPORT_EVERY, seconds=1200)
            deployment.producer.call("drop_snapshot")
        return {"rate": per_second(times[before // REPORT_EVERY - 1 :])}

    for name, (library, tenants) in CASES.items():
        if bench.only in name:
            with bench.deploy(library) as deployment:
                runs = bench.alternate([False, True], partial(run, deployment, tenants))
            what = f"after {before:,} jobs under a snapshot, {name}"
            yield compare(what, rate, runs[True]["rate"], "no snapshot", runs[False]["rate"])
