"""Measure what a small tenant notices of each kind of bad neighbor.

One ``vtrr_worker`` with the default settings runs the neighbor's jobs, while the small tenant
enqueues jobs of 1 ms. Each neighbor gets a new database.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from statistics import quantiles

from benchmarks import crashes
from benchmarks.comparison import REPORT_EVERY, per_second
from benchmarks.libraries import Deployment, Library, deployed
from benchmarks.results import Bench, Result, Target, rate

LIBRARY = Library("vtrr-django", "neighbors")

FLOOD, TENANTS = 50_000, 50
SMALL_JOBS, PAUSE, JOB_SECONDS = 50, 0.1, 0.001
"""Ten jobs per second are within the small tenant's fair share beside 50 others."""

CAP_SECONDS, RATE_SECONDS = 300, 3


class Run:
    """One neighbor's database and processes."""

    def __init__(self, bench: Bench, deployment: Deployment) -> None:
        self.bench, self.deployment, self.call = bench, deployment, deployment.producer.call
        self.flood = FLOOD // (5 if bench.quick else 1)

    def wait_for_worker(self) -> None:
        """Wait until the worker has run a job."""
        self.call("trickle", n=1, pause=0, seconds=0)
        self.deployment.all_reports(1, name="waits")

    def start_small_tenant(self) -> None:
        self.call("trickle", n=SMALL_JOBS, pause=PAUSE, seconds=JOB_SECONDS)

    def waits(self, neighbor: str, target: Target | None = None) -> Result:
        """Wait for the small tenant's jobs, and report their wait in seconds."""
        waits = self.deployment.all_reports(1 + SMALL_JOBS, CAP_SECONDS, name="waits")[1:]
        p99 = quantiles(waits, n=100, method="inclusive")[98]
        text = f"p99 {p99 * 1000:,.0f} ms, {self.call('failed_jobs')} failed"
        return self.result(f"small tenant {neighbor}", text, "", target and max(waits), target)

    def rate(self) -> float:
        """Return the number of no-op jobs per second over the next few seconds."""
        before = len(self.deployment.reports(0, 0))
        time.sleep(RATE_SECONDS)
        times = self.deployment.all_reports(before + 2)[before:]
        return per_second(times, REPORT_EVERY)

    def result(
        self, what: str, ours: str, other: str, ratio: float | None, target: Target | None
    ) -> Result:
        ratios = [] if ratio is None else [ratio]
        kind = self.bench.kind
        return Result(
            database=kind, what=what, ours=ours, other=other, ratios=ratios, target=target
        )


def _alone(run: Run) -> Iterator[Result]:
    with run.deployment.worker():
        run.wait_for_worker()
        run.start_small_tenant()
        yield run.waits("alone")


def _flood(run: Run) -> Iterator[Result]:
    with run.deployment.worker():
        run.call("flood", n=200, tenants=TENANTS)
        run.deployment.all_reports(200 // REPORT_EVERY)
        run.wait_for_worker()
        run.call("pause")
        run.call("analyze")
        run.call("flood", n=FLOOD, tenants=TENANTS)
        run.call("resume")
        run.start_small_tenant()
        before = per_second(run.deployment.reports(0, 0)[200 // REPORT_EVERY :], REPORT_EVERY)
        yield run.waits("beside a flood into an analyzed table")
        if run.bench.kind != "redis":
            run.call("analyze")
            after = run.rate()
            what, other = "jobs run with outdated statistics", f"after ANALYZE {rate(after)}"
            yield run.result(what, rate(before), other, before / after, Target(bound=0.8))


def _due_jobs(run: Run) -> Iterator[Result]:
    on_redis = run.bench.kind == "redis"
    with run.deployment.worker():
        run.wait_for_worker()
        due_at = time.time() + 3 + run.flood / 5000
        run.call("flood_due", n=run.flood, due_at=due_at)
        if on_redis:
            run.call("longest_redis_command")
        time.sleep(due_at - time.time())  # This raises if enqueuing took too long.
        run.start_small_tenant()
        yield run.waits("beside a flood of due jobs", Target(bound=1, at="most"))
        [delay] = run.deployment.all_reports(1, name="delays")
        what = "start of a job that is due 10 ms after that flood"
        yield run.result(what, f"{delay * 1000:,.0f} ms", "", delay, Target(bound=3, at="most"))
        if on_redis:
            run.deployment.all_reports(run.flood // REPORT_EVERY)
            longest = run.call("longest_redis_command")
            what = "longest Redis command during that flood"
            yield run.result(what, f"{longest:.1f} ms", "", longest, Target(bound=50, at="most"))


def _beside(neighbor: str, function: str, n: int) -> Callable[[Run], Iterator[Result]]:
    def measure(run: Run) -> Iterator[Result]:
        with run.deployment.worker():
            run.wait_for_worker()
            run.call("pause")
            run.call(function, n=n)
            run.call("resume")
            time.sleep(0.5)
            run.start_small_tenant()
            yield run.waits(f"beside {neighbor}")

    return measure


def _many_tenants(run: Run) -> Iterator[Result]:
    rates = {}
    for tenants in (TENANTS, run.flood):
        with run.deployment.worker():
            run.wait_for_worker()
            run.call("pause")
            run.call("flood_one_by_one", n=run.flood, tenants=tenants)
            run.call("resume")
            run.start_small_tenant()
            times = run.deployment.all_reports(run.flood // REPORT_EVERY, CAP_SECONDS)
            rates[tenants] = per_second(times, REPORT_EVERY)
            if tenants != TENANTS:
                yield run.waits(f"beside {tenants:,} other tenants")
    many, few = rates[run.flood], rates[TENANTS]
    what, other = f"jobs run for {run.flood:,} tenants", f"for {TENANTS} tenants {rate(few)}"
    yield run.result(what, rate(many), other, many / few, Target(bound=0.7))


NEIGHBORS: dict[str, Callable[[Run], Iterator[Result]]] = {
    "alone": _alone,
    "flood": _flood,
    "due": _due_jobs,
    "retries": _beside("a retry storm", "flood_broken", 10_000),
    "payloads": _beside("1 MB payloads", "flood_uploads", 600),
    "tenants": _many_tenants,
}


def measure(bench: Bench) -> Iterator[Result]:
    """Run every neighbor, or those that ``--only`` selects."""
    for name, neighbor in NEIGHBORS.items():
        if bench.only in name:
            with deployed(bench, [LIBRARY]) as deployments:
                yield from neighbor(Run(bench, deployments[LIBRARY]))
    for fault in crashes.FAULTS:
        if bench.only in fault:
            yield from crashes.measure(bench, fault)
