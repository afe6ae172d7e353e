"""Run real workers side by side: vtrr-django, Huey, Procrastinate, django-ox and Celery."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from statistics import median, quantiles

from benchmarks import chart
from benchmarks.libraries import (
    HUEY,
    PROCRASTINATE,
    TUNED,
    VTRR,
    Deployment,
    Library,
    deployed,
    peers_of,
)
from benchmarks.results import Bench, Result, Target, rate

ROUNDS = 5
REPORT_EVERY = 100  # As in sites/compared/jobs.py.

JOBS = {"sqlite": 10_000, "postgres": 2000, "redis": 20_000}
RUN_TARGETS = {"sqlite": Target(bound=1), "postgres": Target(bound=2), "redis": Target(bound=1.5)}

BACKLOGS, JOB_SECONDS, SMALL_JOBS, CAP_SECONDS = (1000, 10_000, 100_000), 0.001, 100, 60

Runs = dict[Library, list[dict[str, float]]]


def alternate(
    bench: Bench, libraries: list[Library], run: Callable[[Deployment], dict[str, float]]
) -> Runs:
    """Measure each library once per round, and reverse their order in every other round."""
    runs: Runs = {library: [] for library in libraries}
    with deployed(bench, libraries) as deployments:
        for number in range(1 if bench.quick else ROUNDS):
            for library in reversed(libraries) if number % 2 else libraries:
                runs[library].append(run(deployments[library]))
    return runs


def _compare(
    bench: Bench,
    runs: Runs,
    pair: tuple[Library, Library],
    what: str,
    show: Callable[[float], str],
    *,
    target: Target | None = None,
) -> Result:
    ours, theirs = ([run[what] for run in runs[library]] for library in pair)
    return Result(
        database=bench.kind,
        what=what + (", tuned" if pair[0] == TUNED else ""),
        ours=show(median(ours)),
        other=f"{pair[1].name} {show(median(theirs))}",
        ratios=[one / other for one, other in zip(ours, theirs, strict=True)],
        target=target,
    )


def per_second(times: list[float], jobs_per_report: int = 1) -> float:
    """Return the rate between the first and the last report, which excludes the worker's start."""
    return (len(times) - 1) * jobs_per_report / (max(times) - min(times))


def _milliseconds(seconds: float) -> str:
    return f"{seconds * 1000:,.1f} ms"


def _megabytes(size: float) -> str:
    return f"{size:.1f} MB"


def measure_throughput(bench: Bench) -> Iterator[Result]:
    """Enqueue no-op jobs for ten tenants one at a time, then run them on one worker process."""
    if not (peers := peers_of(bench)):
        return
    jobs = JOBS[bench.kind] // (2 if bench.quick else 1)

    def run(deployment: Deployment) -> dict[str, float]:
        seconds = deployment.producer.call("enqueue", n=jobs)
        with deployment.worker() as worker:
            times = deployment.all_reports(jobs // REPORT_EVERY)
            return {
                "enqueue one job": jobs / seconds,
                "run no-op jobs": per_second(times, REPORT_EVERY),
                "worker memory": worker.megabytes(),
            }

    runs = alternate(bench, [VTRR, TUNED, *peers], run)
    for peer in peers:
        enqueue_target = Target(bound=0.7) if peer == HUEY else None
        run_target = RUN_TARGETS[bench.kind] if peer == HUEY or bench.kind == "postgres" else None
        yield _compare(bench, runs, (VTRR, peer), "enqueue one job", rate, target=enqueue_target)
        yield _compare(bench, runs, (VTRR, peer), "run no-op jobs", rate)
        yield _compare(bench, runs, (TUNED, peer), "run no-op jobs", rate, target=run_target)
        yield _compare(bench, runs, (VTRR, peer), "worker memory", _megabytes)


def measure_pickup(bench: Bench) -> Iterator[Result]:
    """Measure the time from calling enqueue until an idle worker starts the job, and idle CPU."""
    if not (peers := peers_of(bench)):
        return
    jobs, idle_seconds = (10, 3) if bench.quick else (20, 10)

    def run(deployment: Deployment) -> dict[str, float]:
        with deployment.worker() as worker:
            deployment.producer.call("trickle", n=3, pause=0.3, seconds=0)  # Warm up.
            deployment.all_reports(3, name="waits")
            deployment.producer.call("trickle", n=jobs, pause=0.3, seconds=0)
            waits = deployment.all_reports(3 + jobs, name="waits")[3:]
            before = worker.cpu_seconds()
            time.sleep(idle_seconds)
            used = worker.cpu_seconds() - before
        return {"idle pickup": median(waits), "cpu": 100 * used / idle_seconds}

    runs = alternate(bench, [VTRR, *peers], run)
    for peer in peers:
        target = Target(bound=1, at="most") if peer == PROCRASTINATE else None
        yield _compare(bench, runs, (VTRR, peer), "idle pickup", _milliseconds, target=target)
    cpu = {library: [run["cpu"] for run in found] for library, found in runs.items()}
    yield Result(
        database=bench.kind,
        what="idle worker, percent of a core",
        ours=f"{median(cpu[VTRR]):.2f}%",
        other=", ".join(f"{peer.name} {median(cpu[peer]):.2f}%" for peer in peers),
        ratios=cpu[VTRR],
        target=Target(bound=1, at="most"),
    )


def measure_waits(bench: Bench) -> Iterator[Result]:
    """Measure a small tenant's p99 wait behind another tenant's backlog, once for each size."""
    if not (peers := peers_of(bench)):
        return
    cap = 10 if bench.quick else CAP_SECONDS
    with deployed(bench, [VTRR, *peers]) as deployments:
        for backlog in BACKLOGS[:2] if bench.quick else BACKLOGS:
            points = {
                library: chart.Point(library.name, bench.kind, backlog, *_wait(made, backlog, cap))
                for library, made in deployments.items()
            }
            bench.points.extend(points.values())
            yield Result(
                database=bench.kind,
                what=f"small tenant's p99 wait behind {backlog:,} jobs",
                ours=str(points[VTRR]),
                other=", ".join(f"{peer.name} {points[peer]}" for peer in peers),
            )


def _wait(deployment: Deployment, backlog: int, cap: float) -> tuple[float, bool]:
    """Return the p99 wait in seconds, and whether the run was stopped at ``cap``."""
    producer = deployment.producer
    producer.call("trickle", n=1, pause=0, seconds=0)  # This job shows that the worker has started.
    producer.call("flood", n=backlog, seconds=JOB_SECONDS)
    with deployment.worker():
        deployment.all_reports(1, name="waits")
        producer.call("trickle", n=SMALL_JOBS, pause=0.01, seconds=JOB_SECONDS)
        waits = deployment.reports(1 + SMALL_JOBS, cap, "waits")[1:]
    if len(waits) < SMALL_JOBS:
        return cap, True
    return quantiles(waits, n=100, method="inclusive")[98], False


def measure_processes(bench: Bench) -> Iterator[Result]:
    """Compare CPU-bound jobs of about 30 ms on two worker processes and on one."""
    jobs = 40 if bench.quick else 120
    rates: dict[int, list[float]] = {1: [], 2: []}
    with deployed(bench, [VTRR]) as deployments:
        deployment = deployments[VTRR]
        for number in range(1 if bench.quick else ROUNDS):
            for processes in (2, 1) if number % 2 else (1, 2):
                deployment.producer.call("send_computations", n=jobs, steps=600_000)
                with deployment.worker(processes=processes):
                    rates[processes].append(per_second(deployment.all_reports(jobs)))
    yield Result(
        database=bench.kind,
        what="CPU-bound jobs with --processes 2",
        ours=rate(median(rates[2])),
        other=f"one process {rate(median(rates[1]))}",
        ratios=[two / one for one, two in zip(rates[1], rates[2], strict=True)],
        target=Target(bound=1.7),
    )


def measure_memory(bench: Bench) -> Iterator[Result]:
    """Compare one worker's resident memory after 100,000 jobs and after 10,000."""
    first, total = (1000, 10_000) if bench.quick else (10_000, 100_000)

    def run(deployment: Deployment) -> dict[str, float]:
        deployment.producer.call("send_no_ops", n=total)
        sizes = {}
        with deployment.worker() as worker:
            for name, jobs in (("first", first), ("last", total)):
                deployment.all_reports(jobs // REPORT_EVERY)
                sizes[name] = worker.megabytes()
        return sizes

    runs = alternate(bench, [VTRR], run)[VTRR]
    yield Result(
        database=bench.kind,
        what=f"worker memory after {total:,} jobs",
        ours=_megabytes(median(run["last"] for run in runs)),
        other=f"after {first:,} {_megabytes(median(run['first'] for run in runs))}",
        ratios=[run["last"] / run["first"] for run in runs],
        target=Target(bound=1.1, at="most"),
    )
