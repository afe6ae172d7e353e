"""Measure what a small tenant notices of each kind of bad neighbor.

One ``vtrr_worker`` with the default settings runs the neighbor's jobs, while the small tenant
enqueues jobs of 1 ms. Each neighbor gets a new database.
"""

from __future__ import annotations

import random
import time
from collections.abc import Callable, Iterator
from functools import partial

from benchmarks import computing, crashes, turns
from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Library, per_second
from benchmarks.results import BenchmarkFailed, Result, compare, megabytes, milliseconds, p99, rate

LIBRARY = Library("vtrr-django", "neighbors")
TWO_QUEUES = Library("vtrr-django", "neighbors", {"default": {}, "nightly": {}})

FLOOD, TENANTS = 50_000, 50
SMALL_JOBS, PAUSE, JOB_SECONDS = 50, 0.1, 0.001
"""Ten jobs per second are within the small tenant's fair share beside 50 others."""

RATE_SECONDS = 3

LIMITED_TENANTS, LIMITED_INTERVALS = 1000, (60, 10)

SCHEDULE_SECONDS = 300

STREAM = 20
"""How many new tenants are always waiting."""


class Run:
    """One neighbor's database and processes."""

    def __init__(self, bench: Bench, deployment: Deployment) -> None:
        self.bench, self.deployment, self.call = bench, deployment, deployment.producer.call
        self.flood = bench.size(FLOOD, step=REPORT_EVERY, least=2 * REPORT_EVERY)
        self._small_jobs = bench.size(SMALL_JOBS, least=2)

    def wait_for_worker(self) -> None:
        """Wait until the worker has run a job."""
        self.call("trickle", n=1, pause=0, seconds=0)
        self.deployment.all_reports(1, name="waits")

    def start_small_tenant(self) -> None:
        self.call("trickle", n=self._small_jobs, pause=PAUSE, seconds=JOB_SECONDS)

    def waits(self, neighbor: str, jobs: int = 0) -> Result:
        """Wait for the small tenant's jobs, and report how long they waited."""
        waits = self.deployment.all_reports(1 + (jobs or self._small_jobs), name="waits")[1:]
        text = f"p99 {milliseconds(p99(waits))}, {self.call('failed_jobs')} failed"
        return Result(f"small tenant {neighbor}", text)

    def rate_since(self, reports: int) -> float:
        """Return the number of no-op jobs per second, without the first ``reports``."""
        return per_second(self.deployment.all_reports(reports + 2)[reports:])


def _alone(run: Run) -> Iterator[Result]:
    with run.deployment.worker():
        run.wait_for_worker()
        run.start_small_tenant()
        yield run.waits("alone")


def _flood(run: Run) -> Iterator[Result]:
    with run.deployment.worker():
        run.call("flood", n=2 * REPORT_EVERY, tenants=TENANTS)
        run.deployment.all_reports(2)
        run.wait_for_worker()
        run.call("pause")
        run.call("analyze")
        run.call("flood", n=max(run.flood, 20_000), tenants=TENANTS)  # Enough for both rates.
        run.call("resume")
        run.start_small_tenant()
        before = run.rate_since(2)
        yield run.waits("beside a flood into an analyzed table")
        if run.bench.store != "redis":
            run.call("analyze")
            reports = len(run.deployment.reports(0, 0))
            time.sleep(RATE_SECONDS)
            after = run.rate_since(reports)
            what = "jobs run with outdated statistics"
            yield compare(what, rate, [before], "after ANALYZE", [after])


def _due_jobs(run: Run) -> Iterator[Result]:
    on_redis = run.bench.store == "redis"
    with run.deployment.worker():
        run.wait_for_worker()
        due_at = time.time() + 3 + run.flood / 5000
        run.call("flood_due", n=run.flood, due_at=due_at)
        if on_redis:
            run.call("longest_redis_command")
        time.sleep(due_at - time.time())  # This raises if enqueuing took too long.
        run.start_small_tenant()
        yield run.waits("beside a flood of due jobs")
        [delay] = run.deployment.all_reports(1, name="delays")
        yield Result("start of a job that is due 10 ms after that flood", milliseconds(delay))
        if on_redis:
            run.deployment.all_reports(run.flood // REPORT_EVERY)
            longest = run.call("longest_redis_command")
            yield Result("longest Redis command during that flood", milliseconds(longest))


def _beside(neighbor: str, function: str, n: int) -> Callable[[Run], Iterator[Result]]:
    def measure(run: Run) -> Iterator[Result]:
        with run.deployment.worker():
            run.wait_for_worker()
            run.call("pause")
            run.call(function, n=run.bench.size(n))
            run.call("resume")
            time.sleep(0.5)
            run.start_small_tenant()
            yield run.waits(f"beside {neighbor}")

    return measure


def _stream(run: Run) -> Iterator[Result]:
    """The small tenant enqueues each job when its last one has started."""
    with run.deployment.worker():
        run.wait_for_worker()
        run.call("start_stream", n=STREAM)
        for number in range(run.bench.size(SMALL_JOBS, least=2)):
            run.call("send_timed", tenant="small", seconds=JOB_SECONDS)
            run.deployment.all_reports(2 + number, name="waits")
        yield run.waits("beside a stream of new tenants")


def _other_queue(run: Run) -> Iterator[Result]:
    with run.deployment.worker():
        run.wait_for_worker()
        run.call("flood_queues", names=["nightly"], n=run.flood // 10, seconds=0.1)
        run.deployment.all_reports(1, name="starts")
        run.start_small_tenant()
        yield run.waits("beside a flood in another queue")

    def drain(names: tuple[str, ...]) -> dict[str, float]:
        run.call("flood_queues", names=names, n=run.flood, seconds=0)
        with run.deployment.worker(queue=list(names)):
            return {"rate": per_second(run.deployment.all_reports(run.flood // REPORT_EVERY))}

    one, two = run.bench.alternate([("default",), ("default", "nightly")], drain).values()
    yield compare("no-op jobs from two queues", rate, two["rate"], "from one", one["rate"])


def _many_tenants(run: Run) -> Iterator[Result]:
    rates = {}
    for tenants in (TENANTS, run.flood):
        with run.deployment.worker():
            run.wait_for_worker()
            run.call("pause")
            run.call("flood_one_by_one", n=run.flood, tenants=tenants)
            run.call("resume")
            run.start_small_tenant()
            rates[tenants] = [per_second(run.deployment.all_reports(run.flood // REPORT_EVERY))]
            if tenants != TENANTS:
                yield run.waits(f"beside {tenants:,} other tenants")
    what = f"jobs run for {run.flood:,} tenants"
    yield compare(what, rate, rates[run.flood], f"for {TENANTS} tenants", rates[TENANTS])


def _rate_limited(run: Run) -> Iterator[Result]:
    """The tenants' turns are spread evenly, so they run jobs during the whole measurement."""
    tenants = run.bench.size(LIMITED_TENANTS)
    for seconds in LIMITED_INTERVALS:
        with run.deployment.worker():
            run.wait_for_worker()
            run.call("pause")
            run.call("flood_limited", n=run.flood, tenants=tenants, seconds=seconds)
            run.call("resume")
            time.sleep(3)  # Without notifications, the worker first has to notice.
            run.start_small_tenant()
            yield run.waits(f"beside {tenants:,} tenants limited to 1/{seconds}s")
    run.call("flood_limited", n=2 * tenants, tenants=tenants, seconds=3600)
    statements = run.call("statements_of_empty_poll")
    yield Result(f"empty poll beside {tenants:,} rate-limited tenants", f"{statements} statements")


def _schedule(run: Run, spread: int) -> Iterator[Result]:
    """The small tenant enqueues jobs for as long as the schedule does."""
    deployment, schedule = run.deployment, {"n": run.flood, "spread": spread}
    with deployment.worker(schedule=schedule) as worker:
        run.wait_for_worker()
        run.call("run_schedule", **schedule)
        deadline = deployment.all_reports(1)[0] + SCHEDULE_SECONDS
        sent: list[float] = []
        while len(sent) < 2 or (len(deployment.reports(0, 0)) < 2 and time.time() < deadline):
            sent.append(time.time())
            run.call("send_timed", tenant="small", seconds=JOB_SECONDS)
            time.sleep(PAUSE * random.uniform(0.5, 1.5))
        began, ended, *_ = deployment.all_reports(2, seconds=0)
        yield run.waits(f"beside a schedule with spread={spread}", len(sent))
        waits = deployment.reports(0, 0, "waits")[1:]
        started = sum(at + wait < ended for at, wait in zip(sent, waits, strict=True))
        created = run.call("waiting_jobs") + len(deployment.reports(0, 0, "periodic"))
        if created != run.flood:
            raise BenchmarkFailed(f"The schedule created {created:,} jobs, not {run.flood:,}.")
        yield Result(f"that schedule enqueues {created:,} jobs", f"{ended - began:.1f} s")
        yield Result("small tenant's jobs that started meanwhile", f"{started} of {len(sent)}")
        yield Result("worker's peak memory", megabytes(worker.peak_megabytes()))


NEIGHBORS: dict[str, Callable[[Run], Iterator[Result]]] = {
    "alone": _alone,
    "flood": _flood,
    "due": _due_jobs,
    "retries": _beside("a retry storm", "flood_broken", 10_000),
    "payloads": _beside("1 MB payloads", "flood_uploads", 600),
    "tenants": _many_tenants,
    "stream": _stream,
    "other-queue": _other_queue,
    "rate-limited": _rate_limited,
    "schedule-spread": partial(_schedule, spread=3600),
    "schedule-at-once": partial(_schedule, spread=0),
}


def measure(bench: Bench) -> Iterator[Result]:
    """Measure the effects of tenants that flood, compute, crash, hang or run long jobs."""
    for name, neighbor in NEIGHBORS.items():
        if bench.only in name:
            with bench.deploy(TWO_QUEUES if neighbor is _other_queue else LIBRARY) as deployment:
                yield from neighbor(Run(bench, deployment))
    if bench.only in "resumable":
        yield from turns.measure(bench)
    if bench.only in "compute":
        yield from computing.measure(bench)
    for fault in crashes.FAULTS:
        if bench.only in fault:
            yield from crashes.measure(bench, fault)
