"""Run real workers side by side: vtrr-django and its peers."""

from __future__ import annotations

import contextlib
import os
import signal
import sys
import time
from collections.abc import Iterator
from functools import partial
from itertools import accumulate, product
from statistics import median

import django

from benchmarks import chart, databases
from benchmarks.chart import Point
from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Library, Measurements, per_second
from benchmarks.results import BenchmarkFailed, Result, compare, megabytes, milliseconds, p99, rate

VTRR = Library("vtrr-django", "vtrr")
WEIGHT = Library('COST="weight"', "vtrr", {"default": {"COST": "weight"}})
RUNTIME = Library('COST="runtime"', "vtrr", {"default": {"COST": "runtime"}})
HUEY = Library("Huey", "huey", is_peer=True)
PROCRASTINATE = Library("Procrastinate", "procrastinate", is_peer=True)
PGQUEUER = Library("PgQueuer", "pgqueuer", is_peer=True)
AWA = Library("awa-pg", "awa", is_peer=True)
OX = Library("django-ox", "ox", is_peer=True)
DJ_QUEUE = Library("dj-queue", "dj_queue", is_peer=True)
TASKS_DB = Library("django-tasks-db", "tasks_db", is_peer=True)
CELERY = Library("Celery", "celery", has_broker=True)
FAIR_CELERY = Library(chart.FAIR_CELERY, "fair_celery", has_broker=True)

FAIR_CELERY_STORES = ("postgres", "redis")
CELERY_POOLS = {"solo pool": "--pool solo", "two prefork processes": "--concurrency 2"}

PEERS = {
    "sqlite": [HUEY],
    "postgres": [PGQUEUER, AWA, PROCRASTINATE, *([OX] if sys.version_info >= (3, 12) else [])],
    "redis": [HUEY, CELERY],
}
if django.VERSION >= (6, 0):
    PEERS["postgres"].append(DJ_QUEUE)

# django-tasks-db keeps all its results, so vtrr-django does too when they are compared.
FULL_HISTORY = {"default": {"COMPLETED_RETENTION": None}}
FAIR_BACKEND = Library("FairBackend", "fair_backend", FULL_HISTORY)

JOB_SECONDS = 0.001


def throughput(bench: Bench) -> Iterator[Result]:
    """Enqueue no-op jobs for ten tenants one at a time, then run them."""
    full = {"sqlite": 10_000, "postgres": 5000, "redis": 20_000}[bench.store]
    jobs = bench.size(full, step=REPORT_EVERY, least=2 * REPORT_EVERY)

    def run(deployment: Deployment) -> Measurements:
        seconds = deployment.producer.call("enqueue", n=jobs)
        with deployment.worker() as worker:
            times = deployment.all_reports(jobs // REPORT_EVERY)
            return {"enqueue": jobs / seconds, "run": per_second(times), "MB": worker.megabytes()}

    peers = [peer for peer in PEERS[bench.store] if bench.only in peer.name]
    if bench.baseline:
        peers.append(Library("baseline", "vtrr", checkout=str(bench.baseline.resolve())))
    runs = bench.measure([RUNTIME, WEIGHT, *peers], run)
    for peer, side in product(peers, [RUNTIME, WEIGHT]):
        for what, key, unit in (
            ("enqueue one job", "enqueue", rate),
            ("run no-op jobs", "run", rate),
            ("worker memory", "MB", megabytes),
        ):
            yield compare(f"{what}, {side.name}", unit, runs[side][key], peer.name, runs[peer][key])


def pickup(bench: Bench) -> Iterator[Result]:
    """Measure how soon an idle worker starts a job, and its CPU use."""
    jobs, lone_jobs, idle_seconds = bench.size(20), bench.size(10), bench.size(10)
    peers = [peer for peer in PEERS.get(bench.store, ()) if bench.only in peer.name]
    if bench.baseline:
        peers.append(Library("baseline", "vtrr", checkout=str(bench.baseline.resolve())))

    def run(deployment: Deployment) -> Measurements:
        with deployment.worker() as worker:
            deployment.producer.call("trickle", n=3, pause=0.3, seconds=0)  # Warm up.
            deployment.all_reports(3, name="waits")
            deployment.producer.call("trickle", n=jobs, pause=0.3, seconds=0)
            waits = deployment.all_reports(3 + jobs, name="waits")[3:]
            before = worker.cpu_seconds()
            time.sleep(idle_seconds)
            used = worker.cpu_seconds() - before
            # These pauses are long enough for a worker to poll less often.
            deployment.producer.call("trickle", n=lone_jobs, pause=6, seconds=0)
            lone = deployment.all_reports(3 + jobs + lone_jobs, name="waits")[3 + jobs :]
        return {"wait": median(waits), "longest": max(lone), "cpu": used / idle_seconds}

    runs = bench.measure([VTRR, *peers], run)
    for peer in peers:
        for key, what in (("wait", "idle pickup"), ("longest", "longest pickup after a pause")):
            yield compare(what, milliseconds, runs[VTRR][key], peer.name, runs[peer][key])
    if not peers:
        yield Result("idle pickup", milliseconds(median(runs[VTRR]["wait"])))
        yield Result("longest pickup after a pause", milliseconds(median(runs[VTRR]["longest"])))
    cpu = {library: f"{median(found['cpu']):.2%}" for library, found in runs.items()}
    others = ", ".join(f"{peer.name} {cpu[peer]}" for peer in peers)
    yield Result("idle worker, share of a core", cpu[VTRR], others)


def waits(bench: Bench) -> Iterator[Result]:
    """Measure a small tenant's p99 wait behind 1,000, 10,000 and 100,000 jobs.

    For ``make_fair()``, also measure what this costs in throughput with 20 ms tasks.
    """
    small_jobs, cap = bench.size(100, least=2), bench.size(60, least=5)

    def run(deployment: Deployment, backlog: int) -> tuple[float, bool]:
        """Return the wait in seconds, and whether the run was stopped at ``cap``."""
        producer = deployment.producer
        producer.call("trickle", n=1, pause=0, seconds=0)  # This shows that the worker has started.
        producer.call("flood", n=backlog, seconds=JOB_SECONDS)
        with deployment.worker():
            deployment.all_reports(1, name="waits")
            producer.call("trickle", n=small_jobs, pause=0.01, seconds=JOB_SECONDS)
            found = deployment.reports(1 + small_jobs, cap, "waits")[1:]
        return (cap, True) if len(found) < small_jobs else (p99(found), False)

    libraries = [VTRR, *PEERS[bench.store]]
    if bench.store in FAIR_CELERY_STORES and not databases.why_missing("redis"):
        libraries.append(FAIR_CELERY)
    if bench.only == "make_fair":
        libraries = [library for library in libraries if library.has_broker]
    else:
        libraries = [one for one in libraries if one is VTRR or bench.only in one.name]
    with bench.deploy_all(libraries) as deployments:
        for backlog in map(bench.size, (1000, 10_000, 100_000)):
            points = {
                library: Point(library.name, bench.store, backlog, *run(deployment, backlog))
                for library, deployment in deployments.items()
            }
            what = f"small tenant's p99 wait behind {backlog:,}"
            if fair := points.pop(FAIR_CELERY, None):
                plain = f"plain Celery {points[CELERY]}" if CELERY in points else ""
                charted = [fair] if VTRR in points else [fair, *points.values()]
                yield Result(f"{fair.library}: {what} tasks", str(fair), plain, points=charted)
            if VTRR in points:
                ours, *theirs = points.values()
                others = ", ".join(f"{point.library} {point}" for point in theirs)
                yield Result(f"{what} jobs", str(ours), others, points=[ours, *theirs])
    if FAIR_CELERY in libraries:
        for pool in CELERY_POOLS:
            yield from _beside_celery(bench, pool, bench.size(300, least=10), 0.02, ["run"])


def short_waits(bench: Bench) -> Iterator[Result]:
    """Measure a small tenant's p99 wait behind no-op and 1 ms jobs, which are prefetched."""
    small_jobs = bench.size(200, least=2)

    def run(seconds: float) -> Measurements:
        producer = deployment.producer
        producer.call("trickle", n=1, pause=0, seconds=0)  # This shows that the worker has started.
        producer.call("flood", n=small_jobs * (50 if seconds else 250), seconds=seconds)
        with deployment.worker():
            deployment.all_reports(1, name="waits")
            producer.call("trickle", n=small_jobs, pause=0.01, seconds=seconds)
            return {"p99": p99(deployment.all_reports(1 + small_jobs, name="waits")[1:])}

    with bench.deploy(VTRR) as deployment:
        runs = bench.alternate([0, JOB_SECONDS], run)
    for seconds, found in runs.items():
        what = f"small tenant's p99 wait behind {'1 ms' if seconds else 'no-op'} jobs"
        yield Result(what, milliseconds(median(found["p99"])))


def make_fair(bench: Bench) -> Iterator[Result]:
    """Compare sending and running no-op tasks, on fair and on plain Celery."""
    if reason := databases.why_missing("redis"):
        print(f"Skipping make-fair, which needs a broker: {reason}")
        return
    for pool, stages in zip(CELERY_POOLS, (["send", "run"], ["run"]), strict=True):
        yield from _beside_celery(bench, pool, bench.size(2000, least=10), 0, stages)


def _beside_celery(
    bench: Bench, pool: str, tasks: int, seconds: float, stages: list[str]
) -> Iterator[Result]:
    """Send ten tenants' tasks one at a time, then start a worker and run them."""

    def run(deployment: Deployment) -> Measurements:
        deployment.producer.call("send_sleeps", n=1, seconds=0)  # Connect first.
        started = time.perf_counter()
        deployment.producer.call("send_sleeps", n=tasks, seconds=seconds)
        sending = time.perf_counter() - started
        with deployment.worker(pool=CELERY_POOLS[pool]):
            times = deployment.all_reports(1 + tasks)
        return {"send": tasks / sending, "run": per_second(times, jobs_per_report=1)}

    runs = bench.measure([FAIR_CELERY, CELERY], run)
    kind = f"{seconds * 1000:.0f} ms" if seconds else "no-op"
    for stage in stages:
        what = f"{FAIR_CELERY.name}: {stage} {kind} tasks{f', {pool}' if stage == 'run' else ''}"
        yield compare(what, rate, runs[FAIR_CELERY][stage], "plain Celery", runs[CELERY][stage])


def slots(bench: Bench) -> Iterator[Result]:
    """Run 500 one-second jobs at once in one process."""
    concurrency = bench.size(500, step=10)
    jobs = concurrency * bench.size(10)

    def run(deployment: Deployment) -> Measurements:
        producer, connections, memory = deployment.producer, 0, 0.0
        producer.call("send_waits", n=jobs, seconds=1)
        before = producer.call("count_connections")
        with deployment.worker(concurrency=concurrency) as worker:
            deadline = time.monotonic() + 120
            while len(ends := deployment.reports(jobs, 0.2, "ends")) < jobs:
                if time.monotonic() > deadline:
                    raise BenchmarkFailed(f"Only {len(ends)} of {jobs} jobs ended in time.")
                connections = max(connections, producer.call("count_connections") - before)
                memory = max(memory, worker.megabytes())
            starts = deployment.all_reports(jobs, name="starts")
        changes = sorted([(start, 1) for start in starts] + [(end, -1) for end in ends])
        return {
            # This includes the time to fill the slots, but not the time to load the project.
            "percent of the ideal rate": 100 * jobs / concurrency / (max(ends) - min(starts)),
            "most jobs at once": max(accumulate(change for _, change in changes)),
            "most connections": connections,
            "most memory in MB": memory,
        }

    peers = [PROCRASTINATE] if bench.store == "postgres" else []
    runs = bench.measure([VTRR, *peers], run)
    for what, ours in runs[VTRR].items():
        others = ", ".join(f"{peer.name} {median(runs[peer][what]):.0f}" for peer in peers)
        if (what, bench.store) != ("most connections", "sqlite"):
            yield Result(f"{concurrency} slots, {what}", f"{median(ours):.0f}", others)


def processes(bench: Bench) -> Iterator[Result]:
    """Compare CPU-bound jobs of about 30 ms on two worker processes and on one."""
    jobs = bench.size(120, least=10)

    def run(count: int) -> Measurements:
        deployment.producer.call("send_computations", n=jobs, steps=600_000)
        with deployment.worker(processes=count):
            return {"rate": per_second(deployment.all_reports(jobs), jobs_per_report=1)}

    with bench.deploy(VTRR) as deployment:
        runs = bench.alternate([1, 2], run)
    what = "CPU-bound jobs with --processes 2"
    yield compare(what, rate, runs[2]["rate"], "one process", runs[1]["rate"])


def memory(bench: Bench) -> Iterator[Result]:
    """Compare a worker's resident memory after 100,000 jobs and after 10,000."""
    first = bench.size(10_000, step=REPORT_EVERY)
    total = 10 * first

    def run(deployment: Deployment) -> Measurements:
        deployment.producer.call("send_no_ops", n=total)
        with deployment.worker() as worker:
            deployment.all_reports(first // REPORT_EVERY)
            early = worker.megabytes()
            deployment.all_reports(total // REPORT_EVERY)
            return {"early": early, "late": worker.megabytes()}

    sizes = bench.measure([VTRR], run)[VTRR]
    what = f"worker memory after {total:,} jobs"
    yield compare(what, megabytes, sizes["late"], f"after {first:,}", sizes["early"])


def work(bench: Bench) -> Iterator[Result]:
    """Compare no-op jobs with django-tasks-db."""
    return _beside_tasks_db(bench, Library("@queue.task", "vtrr", FULL_HISTORY))


def tasks(bench: Bench) -> Iterator[Result]:
    """Run the same @task functions on FairBackend and on django-tasks-db."""
    return _beside_tasks_db(bench, FAIR_BACKEND)


def _beside_tasks_db(bench: Bench, ours: Library) -> Iterator[Result]:
    """Enqueue one tenant's jobs one at a time, then run a worker until the queue is empty."""
    jobs = bench.size(2000 if bench.store in ("sqlite", "redis") else 1000, least=10)

    def run(library: Library, n: int = jobs) -> Measurements:
        producer = deployments[library].producer
        producer.call("reset")
        enqueuing = producer.call("enqueue", n=n, tenants=1)
        return _rates(n, enqueuing, producer.call("burst"))

    with bench.deploy_all([ours, TASKS_DB]) as deployments:
        for library in deployments:
            run(library, bench.size(150))  # Warm up.
        runs = bench.alternate(list(deployments), run)
    for stage, rates in runs[ours].items():
        what = f"{ours.name}: {stage} {jobs:,} no-op jobs"
        yield compare(what, rate, rates, TASKS_DB.name, runs[TASKS_DB][stage])


def _rates(jobs: int, enqueuing: float, running: float) -> Measurements:
    return {
        "enqueue": jobs / enqueuing,
        "run": jobs / running,
        "enqueue and run": jobs / (enqueuing + running),
    }


def tasks_fairness(bench: Bench) -> Iterator[Result]:
    """Measure a small tenant's longest wait behind 10,000 Django tasks."""
    backlog, small_jobs = bench.size(10_000), bench.size(100)
    with bench.deploy(FAIR_BACKEND) as deployment:
        deployment.producer.call("flood", n=backlog, seconds=JOB_SECONDS)
        with deployment.worker():
            deployment.producer.call("trickle", n=small_jobs, pause=0.05, seconds=JOB_SECONDS)
            longest = max(deployment.all_reports(small_jobs, name="waits"))
    yield Result(f"small tenant's longest wait behind {backlog:,} tasks", milliseconds(longest))


def celery(bench: Bench) -> Iterator[Result]:
    """Compare no-op and 0.3 s jobs on two prefork processes with plain Celery, all with defaults.

    A worker is suspended while its jobs are enqueued, and while the others are measured. Plain
    Celery sends jobs one at a time. vtrr-django uses one call for each of 20 tenants.
    """
    jobs, long_jobs = bench.size(4000, step=20), 20
    queues = {"default": {"CELERY_QUEUE": "celery"}}
    ours = [
        Library("Celery queue", "triggers", queues),
        Library("Celery queue with two tasks", "shared_triggers", queues),
    ]
    if bench.baseline:
        ours.append(Library("baseline", "triggers", queues, checkout=str(bench.baseline.resolve())))

    def run(library: Library, n: int = jobs, seconds: float = 0) -> Measurements:
        deployment = deployments[library]
        (deployment.logs / "times").write_text("")
        started = time.time()
        deployment.producer.call("send_stamps", n=n, seconds=seconds)
        resumed = time.time()
        os.killpg(groups[library], signal.SIGCONT)
        ended = max(deployment.all_reports(n))
        deployment.producer.call("wait_for_empty_broker")
        os.killpg(groups[library], signal.SIGSTOP)
        return _rates(n, resumed - started, ended - resumed)

    with bench.deploy_all([CELERY, *ours]) as deployments, contextlib.ExitStack() as stack:
        groups = {}
        for library, deployment in deployments.items():
            command = (
                f"celery --app benchmarks.sites.{library.module} worker --concurrency 2 "
                "--queues celery --loglevel WARNING --without-gossip --without-mingle"
            )
            groups[library] = stack.enter_context(deployment.command(command)).pid
            stack.callback(os.killpg, groups[library], signal.SIGKILL)
            run(library, 100)  # Warm up.
        runs = bench.alternate(list(deployments), run)
        long_runs = bench.alternate(
            list(deployments), partial(run, n=long_jobs, seconds=0.3 * min(1, bench.scale))
        )
    for library in ours:
        for stage in ("enqueue and run", "run"):
            what = f"{library.name}: {stage} {jobs:,} no-op jobs"
            yield compare(what, rate, runs[library][stage], "plain Celery", runs[CELERY][stage])
        what, theirs = f"{library.name}: finish {long_jobs} jobs of 0.3 s", long_runs[CELERY]["run"]
        yield compare(what, rate, long_runs[library]["run"], "plain Celery", theirs)
