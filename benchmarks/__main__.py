"""Compare speed, memory and fairness with other queues in one run.

These run real workers beside those of Huey, Procrastinate, django-ox and Celery:

  throughput      single enqueues, no-op jobs and worker memory
  pickup          how soon an idle worker starts a job, and its CPU use
  waits           a small tenant's wait behind 1,000, 10,000 and 100,000 jobs
  slots           500 one-second jobs at once in one process: rate, connections and memory

"neighbors" measures a small tenant's wait alone, and beside tenants that flood the queue in
different ways. It also runs 1,000 jobs beside a tenant whose jobs crash, exhaust memory or hang.

--database selects where jobs are stored. "redis" starts a temporary Redis server, keeps the
history in SQLite, and has its own benchmarks:

  redis-lease     lease and ack, compared with bare round trips
  redis-enqueue   enqueue to a Celery queue, compared with vtrr-queue 0.1.0
  redis-memory    memory per waiting job
  redis-backlog   lease time with 1,000,000 waiting jobs, compared with 1,000
  redis-blocking  the longest Redis command
  celery          no-op jobs on two prefork processes, compared with plain Celery

"pages" opens every admin page with 1,000,000 completed jobs, 50,000 failed jobs and 10,000
tenants, scrapes /metrics and requeues the failed jobs. It needs 3 GB of disk; see --scale.

Each ratio is the median of alternating pairs of runs. A missed target prints a profile but
does not change the exit status.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import platform
import signal
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NoReturn

import django

from benchmarks import (
    celery_runner,
    chart,
    comparison,
    databases,
    enqueue,
    lease,
    neighbors,
    pages,
    peers,
    redis_engine,
    slots,
    tasks_backend,
    worker,
)
from benchmarks.agents import AgentFailed
from benchmarks.results import Bench, Result, table

Measurement = Callable[[Bench], Iterator[Result]]

MEASUREMENTS: dict[str, Measurement] = {
    "throughput": comparison.measure_throughput,
    "pickup": comparison.measure_pickup,
    "waits": comparison.measure_waits,
    "slots": slots.measure,
    "neighbors": neighbors.measure,
    "processes": comparison.measure_processes,
    "memory": comparison.measure_memory,
    "enqueue": enqueue.measure,
    "lease": lease.measure,
    "backlog": lease.measure_backlog,
    "work": worker.measure,
    "fairness": worker.measure_fairness,
    "tasks": tasks_backend.measure,
    "tasks-fairness": tasks_backend.measure_fairness,
    "pages": pages.measure,
    "redis-lease": redis_engine.measure_lease,
    "redis-enqueue": redis_engine.measure_enqueue,
    "redis-memory": redis_engine.measure_memory,
    "redis-backlog": redis_engine.measure_backlog,
    "redis-blocking": redis_engine.measure_blocking,
    "celery": celery_runner.measure,
}
SQL_ONLY = {"enqueue", "lease", "backlog"}
REDIS_ONLY = {name for name in MEASUREMENTS if name.startswith("redis-")} | {"celery"}
NEED_PEER = {"throughput", "pickup", "waits", "slots", "work", "fairness", "tasks"}

PROFILES = {
    "profile_enqueue": 500,
    "profile_bulk": 10_000,
    "profile_lease": 500,
    "profile_worker": 2000,
}
"""The number of jobs for each profiling function."""

REDIS_PROFILES = {
    "profile_redis_lease": 1000,
    "profile_redis_enqueue": 1000,
    "profile_redis_bulk": 10_000,
}

CELERY_PROFILE = "profile_celery"


def main() -> int:
    """Measure, print, and return the exit status."""
    options = _parse()
    signal.signal(signal.SIGTERM, _end)
    started = time.monotonic()
    kinds = _usable(options.database)
    names = [name for name in options.names if name != "profile"]
    peer = _peer() if NEED_PEER.intersection(names) else None
    results: list[Result] = []
    points: list[chart.Point] = []
    failed: list[str] = []
    print(
        f"Python {platform.python_version()}, Django {django.__version__}, "
        f"{os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f}",
        flush=True,
    )
    with databases.databases() as made:
        for kind in kinds:
            for name in names:
                if name in (SQL_ONLY if kind == "redis" else REDIS_ONLY):
                    continue
                print(f"{kind}: {name} ...", flush=True)
                try:
                    with _bench(kind, made, options, peer) as bench:
                        results += MEASUREMENTS[name](bench)
                        points += bench.points
                except AgentFailed as error:  # Print the other results anyway.
                    failed.append(f"{kind}: {name}: {error}")
                    print(f"Failed: {failed[-1]}", flush=True)
        if results:
            print(f"\n{table(results)}\n\n{_summary(results, time.monotonic() - started)}")
        if options.chart and points:
            options.chart.write_text(chart.draw(points))
        _profile(options, kinds, results, made)
    return 1 if failed else 0


@contextlib.contextmanager
def _bench(
    kind: str, made: databases.Databases, options: argparse.Namespace, peer: Path | None
) -> Iterator[Bench]:
    """Set up one benchmark. A Redis benchmark gets a new server."""
    with contextlib.ExitStack() as stack:
        url = stack.enter_context(databases.redis_server()) if kind == "redis" else None
        yield Bench(
            kind=kind,
            databases=made,
            quick=options.quick,
            peer=peer,
            redis=url,
            scale=options.scale,
            only=options.only,
        )


def _parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument(
        "names",
        nargs="*",
        metavar="name",
        help=f"what to measure: {', '.join(MEASUREMENTS)} (all by default), or profile",
    )
    parser.add_argument("--quick", action="store_true", help="use shorter, less precise runs")
    parser.add_argument(
        "--database",
        type=lambda text: text.split(","),
        default=list(databases.KINDS),
        help="comma-separated list of sqlite,postgres,mariadb,redis (default: all available)",
    )
    parser.add_argument(
        "--scale",
        type=float,
        help="fraction of the data for the pages benchmark (default: 1, or 0.01 with --quick)",
    )
    parser.add_argument(
        "--only", "--page", default="", help="use only pages or neighbors with this in their names"
    )
    parser.add_argument("--chart", type=Path, help="write the waits benchmark to this SVG file")
    options = parser.parse_args()
    if options.scale is None:
        options.scale = 0.01 if options.quick else 1.0
    known = [*MEASUREMENTS, "profile"]
    for given, allowed in ((options.names, known), (options.database, databases.KINDS)):
        wrong = [item for item in given if item not in allowed]
        if wrong:
            parser.error(f"{wrong[0]!r} is not one of: {', '.join(allowed)}")
    options.names = options.names or list(MEASUREMENTS)
    return options


def _usable(kinds: Sequence[str]) -> list[str]:
    usable = []
    for kind in kinds:
        reason = databases.why_missing(kind)
        if reason is None:
            usable.append(kind)
        else:
            print(f"Skipping {kind}: {reason}")
    return usable


def _peer() -> Path | None:
    try:
        return peers.python()
    except peers.PeerMissing as error:
        print(f"Skipping {', '.join(sorted(NEED_PEER))}: {error}")
        return None


def _summary(results: Sequence[Result], seconds: float) -> str:
    judged = [result for result in results if result.verdict]
    short = [result for result in judged if result.verdict != "met"]
    lines = [f"{len(judged) - len(short)} of {len(judged)} targets met in {seconds:.0f} s."]
    lines += [
        f"Missed: {result.what} on {result.database}: {result.ratio:.2f}, target {result.target}"
        for result in short
    ]
    return "\n".join(lines)


def _profile(
    options: argparse.Namespace,
    kinds: Sequence[str],
    results: Sequence[Result],
    made: databases.Databases,
) -> None:
    """Print the requested profiles, and those of benchmarks that missed their targets."""
    wanted = {(f.database, f.profile) for f in results if f.verdict == "SHORT" and f.profile}
    if "profile" in options.names:
        wanted |= {(kind, name) for kind in kinds for name in _profiles_of(kind)}
    for kind, name in sorted(wanted):
        with _bench(kind, made, options, None) as bench:
            print(f"\n{kind}, {name}:\n{_profile_one(bench, name)}", flush=True)


def _profiles_of(kind: str) -> list[str]:
    return [*REDIS_PROFILES, CELERY_PROFILE] if kind == "redis" else list(PROFILES)


def _profile_one(bench: Bench, name: str) -> str:
    if name == CELERY_PROFILE:
        return celery_runner.profile(bench)
    with bench.in_redis() if name in REDIS_PROFILES else bench.vtrr() as agent:
        agent.call("prepare")
        return str(agent.call(name, n=(PROFILES | REDIS_PROFILES)[name]))


def _end(*args: object) -> NoReturn:
    sys.exit(143)  # This runs the finally blocks that drop the databases.


if __name__ == "__main__":
    sys.exit(main())
