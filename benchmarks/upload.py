"""Compare an upload view that calls ``queue()`` with one that calls ``delay_on_commit()``.

The queue is in Redis and has a ``CELERY_QUEUE``, so it saves job records and sends triggers. Each
request saves one row and enqueues a job for each file, in one transaction. Nothing else is in the
view: no login, and no file contents, which would take both sides the same time.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import product

from benchmarks.harness import Bench, Deployment, Library, Measurements
from benchmarks.results import Result, compare, rate

REQUESTS = {1: 200, 100: 10}
"""For each number of files, the requests in one round."""

CONN_MAX_AGES = (60, 0)
"""With 0, which is Django's default, both sides also connect to the database for each request."""


def measure(bench: Bench) -> Iterator[Result]:
    """Call an upload view for 1 and 100 files, on a Redis queue and with plain Celery."""
    queues = {"default": {"CELERY_QUEUE": "celery"}}
    ours = Library("vtrr-django", "upload_vtrr", queues, has_broker=True, only_history=True)
    celery = Library("Celery", "upload_celery", has_broker=True)
    cases = {
        name: {"files": files, "is_idle": workers == "idle", "conn_max_age": age}
        for age, files, workers in product(CONN_MAX_AGES, REQUESTS, ("idle", "busy"))
        if bench.only in (name := f"upload {files}, {workers} workers, CONN_MAX_AGE={age}")
    }

    def run(deployment: Deployment, name: str) -> Measurements:
        case = cases[name]
        requests = bench.size(REQUESTS[case["files"]])
        seconds = deployment.producer.call("post", requests=requests, **case)
        return {"rate": requests / seconds}

    with bench.deploy_all([ours, celery]) as deployments:
        for deployment in deployments.values():
            deployment.producer.call("create_table")
        for name in cases:
            runs = bench.alternate([ours, celery], lambda side: run(deployments[side], name))
            yield compare(name, rate, runs[ours]["rate"], celery.name, runs[celery]["rate"])
