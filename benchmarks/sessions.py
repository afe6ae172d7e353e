"""What it costs to give each tenant's job a fresh database session."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from benchmarks import databases
from benchmarks.harness import REPORT_EVERY, Bench, Deployment, Measurements, per_second
from benchmarks.results import BenchmarkFailed, Result, compare, rate
from benchmarks.workers import CELERY, VTRR

MAX_AGES = (0, 60)


def measure(bench: Bench) -> Iterator[Result]:
    """Run ten tenants' jobs that make one query, beside plain Celery."""
    if reason := databases.why_missing("redis"):
        raise BenchmarkFailed(f"Celery's broker is unavailable: {reason}")
    jobs = bench.size(1000, step=REPORT_EVERY, least=2 * REPORT_EVERY)

    def run(deployment: Deployment) -> Measurements:
        deployment.producer.call("send_single_queries", n=jobs)
        with deployment.worker():
            return {"run": per_second(deployment.all_reports(jobs // REPORT_EVERY))}

    libraries = [VTRR, CELERY]
    if bench.baseline:
        libraries.append(replace(VTRR, name="baseline", checkout=str(bench.baseline.resolve())))
    for max_age in MAX_AGES:
        ours, *peers = (replace(one, database={"CONN_MAX_AGE": max_age}) for one in libraries)
        runs = bench.measure([ours, *peers], run)
        what = f"run jobs with one query, CONN_MAX_AGE={max_age}"
        for peer in peers:
            yield compare(what, rate, runs[ours]["run"], peer.name, runs[peer]["run"])
