"""Run workers whose database is across a network, which a relay with a delay imitates."""

from __future__ import annotations

import contextlib
import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import product
from statistics import median
from typing import Any, NamedTuple

from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, compare, rate
from benchmarks.workers import AWA, PGQUEUER, WEIGHT
from tests import services
from tests.chaos.databases import find_program, with_synchronous_standby
from tests.relay import Relay

JOB_SECONDS = 0.05
STANDBY_DELAY = 3


class _Setup(NamedTuple):
    """The workers, and the milliseconds between them and the database."""

    delay: int
    workers: int
    slots: int
    has_standby: bool = False

    def __str__(self) -> str:
        standby = " with a standby" if self.has_standby else ""
        return f"{self.delay} ms away{standby}, {self.workers} x {self.slots} slots"


_SETUPS = [
    *(_Setup(delay, workers, 8) for delay, workers in product((0, 2, 20), (1, 2, 4))),
    _Setup(2, 16, 1),
    *(_Setup(2, workers, slots, True) for workers, slots in ((4, 8), (4, 4), (16, 1))),
]

_RATED = Library("RATE", "vtrr", {"default": {"COST": "weight", "RATE": "10000/s"}})
_MEASURED = Library("runtime", "vtrr", {"default": {"COST": "runtime"}})
_CASES = {
    "one tenant": (WEIGHT, 1),
    "fifty tenants": (WEIGHT, 50),
    "one tenant under a RATE": (_RATED, 1),
    'fifty tenants by "runtime"': (_MEASURED, 50),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Run 50 ms jobs on workers that are 0, 2 and 20 ms from the database, also with a standby."""
    yield from _measure(bench, has_standby=False)
    if bench.store == "postgres" and find_program("pg_basebackup"):
        yield from _measure(bench, has_standby=True)


def _measure(bench: Bench, *, has_standby: bool) -> Iterator[Result]:
    chosen = {
        setup: cases
        for setup in _SETUPS
        if setup.has_standby == has_standby
        and (cases := [case for case in _CASES if bench.only in f"{setup}, {case}:"])
    }
    if not chosen:
        return
    peers = {one.name: (one, 1) for one in (PGQUEUER, AWA) if bench.store == "postgres"}
    sides = _CASES | peers | _baselines(bench)
    libraries = list(dict.fromkeys(library for library, _ in sides.values()))
    with (
        _server(bench.store, has_standby=has_standby) as server,
        bench.deploy_all(libraries, server) as deployments,
        Relay(server["HOST"], server["PORT"]) as relay,
    ):

        def run(setup: _Setup, side: str) -> Measurements:
            library, tenants = sides[side]
            return _run(bench, deployments[library], relay, setup, tenants)

        for setup, cases in chosen.items():
            relay.delay = setup.delay / 1000
            compared = list(peers) if setup.slots > 1 else []  # PgQueuer needs two slots.
            baselines = {case: f"baseline, {case}" for case in cases if bench.baseline}
            runs = bench.alternate([*cases, *baselines.values(), *compared], partial(run, setup))
            for case in cases:
                ours, what = runs[case], f"{setup}, {case}"
                trips = f"{median(ours['round trips']):.2f} round trips per job"
                yield Result(what, rate(median(ours["rate"])), trips)
                if case in baselines:
                    theirs = runs[baselines[case]]["rate"]
                    yield compare(what, rate, ours["rate"], "baseline", theirs)
                for peer in compared:
                    yield compare(what, rate, ours["rate"], peer, runs[peer]["rate"])


@contextlib.contextmanager
def _server(store: str, *, has_standby: bool) -> Iterator[dict[str, Any]]:
    if not has_standby:
        yield services.SERVICES[store].settings()
        return
    with with_synchronous_standby() as (primary, relay):
        relay.delay = STANDBY_DELAY / 1000
        yield primary.settings()


def _baselines(bench: Bench) -> dict[str, tuple[Library, int]]:
    if not bench.baseline:
        return {}
    return {
        f"baseline, {case}": (replace(library, checkout=str(bench.baseline.resolve())), tenants)
        for case, (library, tenants) in _CASES.items()
    }


def _run(
    bench: Bench, deployment: Deployment, relay: Relay, setup: _Setup, tenants: int
) -> Measurements:
    """Count the jobs that end during a few seconds, once every worker is running some."""
    seconds, workers = max(0.5, 3 * bench.scale), setup.workers
    jobs = round(workers * setup.slots / JOB_SECONDS * (seconds + 3 + 2 * workers))
    deployment.producer.call("send_pauses", n=jobs, seconds=JOB_SECONDS, tenants=tenants)
    with deployment.worker(workers, port=relay.port, concurrency=setup.slots):
        deployment.all_reports(workers, 60, "workers")
        time.sleep(seconds / 3)
        began, before = time.time(), relay.round_trips
        time.sleep(seconds)
        ended, trips = time.time(), relay.round_trips - before
        count = sum(began <= at < ended for at in deployment.reports(0, 0))
    return {"rate": count / (ended - began), "round trips": trips / max(1, count)}
