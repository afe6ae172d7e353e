"""Run workers whose database is across a network, which a relay with a delay imitates."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from itertools import product
from statistics import median

from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, compare, rate
from benchmarks.workers import AWA, PGQUEUER, WEIGHT
from tests.relay import Relay

DELAYS = (0, 2, 20)
WORKERS = (1, 2, 4)
SLOTS, JOB_SECONDS = 8, 0.05

_RATED = Library("RATE", "vtrr", {"default": {"COST": "weight", "RATE": "10000/s"}})
_MEASURED = Library("runtime", "vtrr", {"default": {"COST": "runtime"}})
_CASES = {
    "one tenant": (WEIGHT, 1),
    "fifty tenants": (WEIGHT, 50),
    "one tenant under a RATE": (_RATED, 1),
    'fifty tenants by "runtime"': (_MEASURED, 50),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Run 50 ms jobs on one to four workers of 8 slots, 0, 2 and 20 ms from the database."""
    peers = {one.name: (one, 1) for one in (PGQUEUER, AWA) if bench.store == "postgres"}
    sides = _CASES | peers | _baselines(bench)
    libraries = list(dict.fromkeys(library for library, _ in sides.values()))
    with bench.deploy_all(libraries) as deployments, Relay.to_service(bench.store) as relay:
        for delay, count in product(DELAYS, WORKERS):
            relay.delay = delay / 1000
            label = f"{delay} ms away, {count} x {SLOTS} slots"
            if not (cases := [case for case in _CASES if bench.only in f"{label}, {case}:"]):
                continue
            compared = list(peers) if "one tenant" in cases else []
            baselines = {case: f"baseline, {case}" for case in cases if bench.baseline}

            def run(side: str, count: int = count) -> Measurements:
                library, tenants = sides[side]
                return _run(bench, deployments[library], relay, count, tenants)

            runs = bench.alternate([*cases, *baselines.values(), *compared], run)
            for case in cases:
                ours, what = runs[case], f"{label}, {case}"
                trips = f"{median(ours['round trips']):.2f} round trips per job"
                yield Result(what, rate(median(ours["rate"])), trips)
            for case, baseline in baselines.items():
                own, theirs = runs[case]["rate"], runs[baseline]["rate"]
                yield compare(f"{label}, {case}", rate, own, "baseline", theirs)
            for peer in compared:
                own, theirs = runs["one tenant"]["rate"], runs[peer]["rate"]
                yield compare(f"{label}, one tenant", rate, own, peer, theirs)


def _baselines(bench: Bench) -> dict[str, tuple[Library, int]]:
    if not bench.baseline:
        return {}
    return {
        f"baseline, {case}": (replace(library, checkout=str(bench.baseline.resolve())), tenants)
        for case, (library, tenants) in _CASES.items()
    }


def _run(
    bench: Bench, deployment: Deployment, relay: Relay, workers: int, tenants: int
) -> Measurements:
    """Count the jobs that end during a few seconds, once every worker is running some."""
    seconds = max(0.5, 3 * bench.scale)
    jobs = round(workers * SLOTS / JOB_SECONDS * (seconds + 3 + 2 * workers))
    deployment.producer.call("send_pauses", n=jobs, seconds=JOB_SECONDS, tenants=tenants)
    with deployment.worker(workers, port=relay.port, concurrency=SLOTS):
        deployment.all_reports(workers, 60, "workers")
        time.sleep(seconds / 3)
        began, before = time.time(), relay.round_trips
        time.sleep(seconds)
        ended, trips = time.time(), relay.round_trips - before
        count = sum(began <= at < ended for at in deployment.reports(0, 0))
    return {"rate": count / (ended - began), "round trips": trips / max(1, count)}
