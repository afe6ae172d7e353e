"""Compare an upload view that calls ``queue()`` with one that calls ``delay_on_commit()``.

The queue is in Redis and has a ``CELERY_QUEUE``, so it saves job records and sends triggers. Each
request saves one row and enqueues a job for each file, in one transaction. Nothing else is in the
view: no login, and no file contents, which would take both sides the same time.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from itertools import product

from benchmarks.harness import Bench, Library, Measurements
from benchmarks.results import Result, compare, rate

REQUESTS = {1: 200, 100: 10}
"""For each number of files, the requests in one round."""

CONN_MAX_AGES = (60, 0)
"""With 0, which is Django's default, both sides also connect to the database for each request."""


def measure(bench: Bench) -> Iterator[Result]:
    """Call an upload view for 1 and 100 files, on a Redis queue and with plain Celery."""
    queues = {"default": {"CELERY_QUEUE": "celery"}}
    ours = Library("vtrr-django", "upload_vtrr", queues, has_broker=True, only_history=True)
    peers = [Library("Celery", "upload_celery", has_broker=True)]
    if bench.baseline:
        peers.append(replace(ours, name="baseline", checkout=str(bench.baseline.resolve())))

    def run(side: Library, files: int, **case: object) -> Measurements:
        requests = bench.size(REQUESTS[files])
        seconds = deployments[side].producer.call("post", requests=requests, files=files, **case)
        return {"rate": requests / seconds}

    with bench.deploy_all([ours, *peers]) as deployments:
        for deployment in deployments.values():
            deployment.producer.call("create_table")
        for age, files, workers in product(CONN_MAX_AGES, REQUESTS, ("idle", "busy")):
            if bench.only not in (name := f"upload {files}, {workers} workers, CONN_MAX_AGE={age}"):
                continue
            case = partial(run, files=files, is_idle=workers == "idle", conn_max_age=age)
            runs = bench.alternate([ours, *peers], case)
            for peer in peers:
                yield compare(name, rate, runs[ours]["rate"], peer.name, runs[peer]["rate"])
