"""Measure batches and progress, with one ``vtrr_worker`` and the default settings."""

from __future__ import annotations

from collections.abc import Iterator
from statistics import median

from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Library, Measurements, per_second
from benchmarks.results import BenchmarkFailed, Result, compare, milliseconds, rate

LIBRARY = Library("vtrr-django", "batches")

SIZES = (100, 100_000)
OPEN_BATCHES, MEMBERS_EACH = 1000, 10
JOBS = {"sqlite": 40_000, "postgres": 14_000, "mariadb": 14_000, "redis": 60_000}
"""These take longer than ``RECLAIM_INTERVAL``, so a run includes a check of all open batches."""


def measure(bench: Bench) -> Iterator[Result]:
    """Measure the delay of a batch's callback, and what open batches cost other jobs."""
    parts = {
        "callback": _callback,
        "cancel": _cancel,
        "open": _open_batches,
        "members": _members,
        "progress": _progress,
    }
    with bench.deploy(LIBRARY) as deployment:
        for name, part in parts.items():
            if bench.only in name:
                yield from part(bench, deployment)


def _callback(bench: Bench, deployment: Deployment) -> Iterator[Result]:
    """The batch is created after the worker's ``ANALYZE``, so statistics show empty tables."""
    for size in map(bench.size, SIZES):
        with deployment.worker():
            batch_id = deployment.producer.call("send_batch", n=size)
            [started] = deployment.all_reports(1, seconds=900, name="callbacks")
            [completed] = deployment.all_reports(1, name="completed")
            last = max(deployment.all_reports(size))
            queries, seconds = deployment.producer.call("read_counts", batch_id=batch_id)
        if completed != size:
            raise BenchmarkFailed(f"The callback counted {completed:,.0f} of {size:,} members.")
        yield Result(f"callback after the last of {size:,} members", f"{started - last:.2f} s")
        yield Result(f"read the counts of {size:,}", f"{queries} queries, {milliseconds(seconds)}")


def _cancel(bench: Bench, deployment: Deployment) -> Iterator[Result]:
    size = bench.size(10_000)
    with deployment.worker():
        batch_id = deployment.producer.call("send_batch", n=size, delay=3600)
        seconds = deployment.producer.call("cancel", batch_id=batch_id)
        deployment.all_reports(1, name="callbacks")
    yield Result(f"cancel {size:,} waiting members", f"{seconds:.2f} s")


def _open_batches(bench: Bench, deployment: Deployment) -> Iterator[Result]:
    """Both sides have the same scheduled jobs. On one side, they are members of batches."""
    jobs = bench.size(JOBS[bench.store], step=REPORT_EVERY, least=2 * REPORT_EVERY)
    tenants, call = bench.size(OPEN_BATCHES), deployment.producer.call

    def run(in_batches: bool) -> Measurements:
        call("send_scheduled", tenants=tenants, n=MEMBERS_EACH, in_batches=in_batches)
        call("send_no_ops", n=jobs)
        return {"check": call("check_batches"), "rate": _job_rate(deployment, jobs)}

    runs = bench.alternate([True, False], run)
    what = f"{tenants:,} open batches"
    ours, plain = runs[True]["rate"], runs[False]["rate"]
    yield compare(f"run no-op jobs beside {what}", rate, ours, "without batches", plain)
    yield Result(f"check {what}", milliseconds(median(runs[True]["check"])))


def _members(bench: Bench, deployment: Deployment) -> Iterator[Result]:
    jobs = bench.size(JOBS[bench.store] // 4, step=REPORT_EVERY, least=2 * REPORT_EVERY)

    def run(send: str) -> Measurements:
        deployment.producer.call(send, n=jobs)
        return {"rate": _job_rate(deployment, jobs)}

    members, plain = bench.alternate(["send_no_op_members", "send_no_ops"], run).values()
    yield compare("run no-op members", rate, members["rate"], "ordinary jobs", plain["rate"])


def _job_rate(deployment: Deployment, jobs: int) -> float:
    with deployment.worker():
        return per_second(deployment.all_reports(jobs // REPORT_EVERY))


def _progress(bench: Bench, deployment: Deployment) -> Iterator[Result]:
    deployment.producer.call("send_progress", calls=bench.size(1_000_000))
    with deployment.worker():
        [seconds] = deployment.all_reports(1)
    yield Result("one call of progress()", f"{seconds * 1e6:.1f} µs")
