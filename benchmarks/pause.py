"""Measure what a paused task's large backlog costs other jobs, and an idle worker.

The jobs are enqueued after the pause, so the worker has to set them all aside.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator

from benchmarks.harness import Bench, Deployment, Library
from benchmarks.results import BenchmarkFailed, Result, milliseconds

LIBRARIES = [
    Library("vtrr_worker", "pause", has_broker=True),
    Library("Celery", "pause", {"default": {"CELERY_QUEUE": "celery"}}, has_broker=True),
]

JOBS, IDLE_SECONDS = 50_000, 10


def measure(bench: Bench) -> Iterator[Result]:
    """Pause a task with 50,000 jobs of one tenant, run other jobs, and resume it."""
    for library in LIBRARIES:
        if bench.only in library.name:
            with bench.deploy(library) as deployment:
                for what, value in _run(bench, deployment):
                    yield Result(f"{library.name}: {what}", value)


def _run(bench: Bench, deployment: Deployment) -> Iterator[tuple[str, str]]:
    call, count, idle_seconds = deployment.producer.call, bench.size(JOBS), bench.size(IDLE_SECONDS)
    with deployment.worker() as worker:
        call("send_healthy", tenant="first")
        deployment.all_reports(1, name="first")
        call("pause")
        call("send_broken", n=count)
        call("send_healthy", tenant="large")
        waits = _waits_until(deployment, lambda: not call("ready_jobs"))
        [own_wait] = deployment.all_reports(1, name="large")
        yield "longest wait of another tenant", milliseconds(max(waits))
        yield f"wait of another task behind {count:,} paused jobs", f"{own_wait:.1f} s"
        before = worker.cpu_seconds()
        time.sleep(idle_seconds)
        yield "CPU use afterwards", f"{(worker.cpu_seconds() - before) / idle_seconds:.1%}"
        if deployment.reports(0, 0, "numbers"):
            raise BenchmarkFailed("A job of the paused task ran.")
        started = time.monotonic()
        call("resume")
        yield "resume", f"{time.monotonic() - started:.1f} s"
        deployment.all_reports(count, seconds=1000, name="numbers")
        _waits_until(deployment, lambda: not call("ready_jobs"))
        if sorted(deployment.reports(0, 0, "numbers")) != list(range(count)):
            raise BenchmarkFailed("A job did not run exactly once.")


def _waits_until(deployment: Deployment, is_done: Callable[[], bool]) -> list[float]:
    """Send another tenant's jobs, one at a time, and return how long each waited."""
    waits = deployment.reports(0, 0, "small")
    while True:
        deployment.producer.call("send_healthy", tenant="small")
        waits = deployment.all_reports(len(waits) + 1, name="small")
        if is_done():
            return waits
