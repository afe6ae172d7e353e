"""Compare speed, memory and fairness with other queues. See docs/design/benchmarks.md."""

from __future__ import annotations

import argparse
import os
import platform
import signal
import sys
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NoReturn

import django

from benchmarks import (
    batches,
    chart,
    databases,
    erase,
    features,
    fleet,
    idle,
    latency,
    locks,
    neighbors,
    operations,
    overlap,
    pages,
    pause,
    rates,
    records,
    replay,
    sessions,
    shares,
    simulate,
    snapshot,
    tokens,
    upload,
    workers,
)
from benchmarks.databases import SQL_STORES, STORES
from benchmarks.harness import Bench, Replay
from benchmarks.results import BenchmarkFailed, Result, table

BENCHMARKS: dict[str, tuple[Callable[[Bench], Iterator[Result]], Sequence[str]]] = {
    "throughput": (workers.throughput, list(workers.PEERS)),
    "sessions": (sessions.measure, SQL_STORES),
    "latency": (latency.measure, ["postgres", "mariadb"]),
    "pickup": (workers.pickup, STORES),
    "idle": (idle.measure, ["postgres", "mariadb"]),
    "waits": (workers.waits, list(workers.PEERS)),
    "short-waits": (workers.short_waits, STORES),
    "snapshot": (snapshot.measure, ["postgres", "mariadb"]),
    "locks": (locks.measure, STORES),
    "replay": (replay.measure, STORES),
    "simulate": (simulate.measure, STORES),
    "shares": (shares.measure, STORES),
    "overlap": (overlap.measure, ["postgres", "mariadb"]),
    "fleet": (fleet.measure, ["postgres", "mariadb", "redis"]),
    "slots": (workers.slots, STORES),
    "neighbors": (neighbors.measure, STORES),
    "rates": (rates.measure, STORES),
    "tokens": (tokens.measure, STORES),
    "erase": (erase.measure, STORES),
    "pause": (pause.measure, STORES),
    "batches": (batches.measure, STORES),
    "processes": (workers.processes, STORES),
    "memory": (workers.memory, STORES),
    "work": (workers.work, STORES),
    "tasks": (workers.tasks, STORES),
    "tasks-fairness": (workers.tasks_fairness, STORES),
    "celery": (workers.celery, ["redis"]),
    "make-fair": (workers.make_fair, workers.FAIR_CELERY_STORES),
    "enqueue": (operations.enqueue, SQL_STORES),
    "reliable": (records.reliable, SQL_STORES),
    "upload": (upload.measure, SQL_STORES),
    "restore": (records.restore, SQL_STORES),
    "backlog": (operations.backlog, SQL_STORES),
    "redis-lease": (operations.redis_lease, ["redis"]),
    "redis-enqueue": (operations.redis_enqueue, ["redis"]),
    "redis-memory": (operations.redis_memory, ["redis"]),
    "redis-backlog": (operations.redis_backlog, ["redis"]),
    "redis-blocking": (operations.redis_blocking, ["redis"]),
    "pages": (pages.measure, STORES),
    "features": (features.measure, STORES),
}
"""Each benchmark's function, and the stores that it runs on."""


def main() -> int:
    options = _parse()
    signal.signal(signal.SIGTERM, _exit)
    print(
        f"Python {platform.python_version()}, Django {django.__version__}, "
        f"{os.cpu_count()} CPUs, load {os.getloadavg()[0]:.1f}"
    )
    results: list[tuple[str, Result]] = []
    status = 0
    for store in options.database:
        if reason := databases.why_missing(store):
            print(f"Skipping {store}: {reason}")
            continue
        for name in options.names:
            measure, stores = BENCHMARKS[name]
            if store not in stores:
                continue
            print(f"{store}: {name} ...", flush=True)
            played = Replay(options.trace, options.every, options.slots, options.speed)
            bench = Bench(
                store,
                options.scale,
                options.rounds,
                options.only,
                played,
                options.baseline,
                options.cost,
                options.redis_only,
            )
            try:
                results += [(store, result) for result in measure(bench)]
            except BenchmarkFailed as error:  # Print the other results anyway.
                print(f"Failed: {error}")
                status = 1
    print(f"\n{table(results)}")
    points = [point for _, result in results for point in result.points]
    curves = [curve for _, result in results for curve in result.curves]
    if options.chart and points:
        options.chart.write_text(chart.draw(points))
    elif options.chart and curves:
        first = [curve for curve in curves if curve.store == curves[0].store]
        options.chart.write_text(chart.draw_curves(first))
    return status


def _parse() -> argparse.Namespace:
    summaries = [
        f"  {name:16}{str(measure.__doc__).splitlines()[0]}"
        for name, (measure, _) in BENCHMARKS.items()
    ]
    parser = argparse.ArgumentParser(
        prog="python -m benchmarks",
        description=__doc__,
        epilog="\n".join(["benchmarks:", *summaries]),
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("names", nargs="*", metavar="name", help="what to run (default: all)")
    parser.add_argument(
        "--database",
        type=lambda text: text.split(","),
        default=STORES,
        help=f"comma-separated list of {','.join(STORES)} (default: all available)",
    )
    parser.add_argument(
        "--scale", type=float, default=1, help="fraction of the jobs and data, such as 0.01"
    )
    parser.add_argument("--rounds", type=int, default=5, help="repetitions (default: 5)")
    parser.add_argument(
        "--cost",
        choices=["weight", "runtime"],
        default="weight",
        help="the COST, wherever a benchmark doesn't compare both (default: weight)",
    )
    parser.add_argument(
        "--redis-only",
        action="store_true",
        help="set RELIABLE_ENQUEUE to False for Redis queues, except in reliable and restore",
    )
    parser.add_argument(
        "--only",
        default="",
        help="use only the parts of pages, features, upload, rates, tokens, neighbors, batches, "
        "latency, replay, simulate, shares, overlap, fleet or snapshot, or the peers of "
        "throughput, pickup, waits and locks, with this in their names; make_fair limits waits to "
        "Celery with and without make_fair()",
    )
    parser.add_argument(
        "--baseline",
        type=Path,
        help="another checkout to compare with in throughput, sessions, latency, locks, overlap, "
        "fleet, idle, pickup, celery, upload, simulate and features",
    )
    parser.add_argument(
        "--chart",
        type=Path,
        help="draw waits, or else replay on the first database, in this SVG file",
    )
    group = parser.add_argument_group("replay and simulate")
    group.add_argument(
        "--trace", type=Path, help="a CSV file of arrival,tenant,seconds (default: generate one)"
    )
    group.add_argument(
        "--every", type=int, default=1, metavar="N", help="keep one in N of each tenant's jobs"
    )
    group.add_argument("--slots", type=int, default=16, help="jobs at once (default: 16)")
    group.add_argument(
        "--speed", type=float, default=200, help="times as fast as real time (default: 200)"
    )
    options = parser.parse_args()
    for given, allowed in ((options.names, BENCHMARKS), (options.database, STORES)):
        if wrong := [item for item in given if item not in allowed]:
            parser.error(f"{wrong[0]!r} is not one of: {', '.join(allowed)}")
    for name in ("scale", "rounds", "every", "slots", "speed"):
        if not getattr(options, name) > 0:
            parser.error(f"--{name} must be positive")
    if options.baseline and not (options.baseline / "vtrr_django").is_dir():
        parser.error(f"--baseline {options.baseline} has no folder vtrr_django")
    options.names = options.names or list(BENCHMARKS)
    return options


def _exit(*args: object) -> NoReturn:
    sys.exit(143)  # This runs the finally blocks that drop the databases.


if __name__ == "__main__":
    sys.exit(main())
