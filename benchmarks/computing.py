"""The part of ``neighbors`` in which one tenant's job computes, and holds the GIL.

A worker has four slots. The small tenant enqueues one job at a time, and each of its queries must
get the GIL back if the two jobs share a process.
"""

from __future__ import annotations

import time
from collections.abc import Iterator
from statistics import median

from benchmarks import databases
from benchmarks.harness import Bench, Deployment, Library
from benchmarks.results import Result, milliseconds
from benchmarks.workers import CELERY

SMALL_JOBS, QUERIES, PAGE_SECONDS = 9, 60, 0.1

START_SECONDS = 5
"""The time that the other processes get to start after one has run a job."""

OURS = Library("vtrr-django", "tasks")
WORKERS = {
    "4 threads": (OURS, "django vtrr_worker --concurrency 4"),
    "4 processes": (OURS, "django vtrr_worker --processes 4"),
    "Celery's prefork pool": (
        CELERY,
        "celery --app benchmarks.sites.celery worker --pool prefork --concurrency 4",
    ),
}


def _time_small_jobs(deployment: Deployment, count: int) -> float:
    """Return the median time from enqueuing a job to its end."""
    before = len(deployment.reports(0, 0))
    for number in range(1, count + 1):
        deployment.producer.call("send_queries", count=QUERIES)
        deployment.all_reports(before + number)
    return median(deployment.reports(0, 0)[before:])


def _trial(deployment: Deployment, command: str, count: int) -> str:
    with deployment.command(command) as worker:
        try:
            _time_small_jobs(deployment, 1)
            time.sleep(START_SECONDS)
            alone = _time_small_jobs(deployment, count)
            deployment.producer.call("send_render", page_seconds=PAGE_SECONDS)
            deployment.all_reports(1, name="renders")
            beside = _time_small_jobs(deployment, count)
        finally:
            (deployment.logs / "stop").touch()
            worker.terminate()
    return f"{milliseconds(beside)}, and {milliseconds(alone)} alone"


def measure(bench: Bench) -> Iterator[Result]:
    """Time the small tenant's jobs with each kind of worker. Celery needs Redis as its broker."""
    for name, (library, command) in WORKERS.items():
        if library.has_broker and databases.why_missing("redis"):
            continue
        with bench.deploy(library) as deployment:
            text = _trial(deployment, command, bench.size(SMALL_JOBS))
        yield Result(f"{QUERIES} queries beside a job that computes, {name}", text)
