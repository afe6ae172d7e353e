"""Time single operations, such as an enqueue or a lease, without a worker."""

from __future__ import annotations

from collections.abc import Iterator
from importlib.util import find_spec
from typing import Any

from benchmarks.harness import Bench, Deployment, Library
from benchmarks.results import Result, compare, milliseconds, rate

DATABASE = Library("vtrr-django", "operations")
TWO_QUEUES = Library("vtrr-django", "operations", {"default": {}, "large": {"DATABASE": "large"}})
REDIS = Library(
    "vtrr-django", "redis_operations", {"default": {}, "ours": {"CELERY_QUEUE": "ours"}}
)


def _pairs(
    bench: Bench, deployment: Deployment, function: str, **arguments: Any
) -> tuple[list[float], list[float]]:
    """Call a function that measures both sides in alternating blocks, once per round."""
    deployment.producer.call(function, **arguments)  # Warm up.
    pairs = []
    for _ in range(bench.rounds):
        pairs += deployment.producer.call(function, **arguments)
    return [ours for ours, _ in pairs], [theirs for _, theirs in pairs]


def enqueue(bench: Bench) -> Iterator[Result]:
    """Compare enqueuing with inserting the same rows through Django's ORM."""
    blocks, bulk = bench.size(10, step=2), bench.size(10_000)
    with bench.deploy(DATABASE) as deployment:
        for tenant, idle in (("a busy", False), ("an idle", True)):
            ours, theirs = _pairs(bench, deployment, "enqueue_singly", blocks=blocks, idle=idle)
            yield compare(f"enqueue one job for {tenant} tenant", rate, ours, "create()", theirs)
        ours, theirs = _pairs(bench, deployment, "enqueue_in_bulk", n=bulk)
        yield compare(f"enqueue {bulk:,} jobs in one call", rate, ours, "bulk_create()", theirs)


def backlog(bench: Bench) -> Iterator[Result]:
    """Compare the lease time with 100,000 ready jobs and with 100."""
    jobs, blocks = bench.size(100_000, least=100), bench.size(80, step=2)
    with bench.deploy(TWO_QUEUES) as deployment:
        # Fifty tenants have one job each, and a large tenant has the rest.
        for queue, large_jobs in (("default", 50), ("large", jobs)):
            deployment.producer.call("fill", name=queue, n=large_jobs, tenants=1, prefix="large")
            deployment.producer.call("fill", name=queue, n=50, tenants=50)
        deployment.producer.call("gather_statistics")
        for n, share in ((1, 1), (10, 1), (1, 50)):
            deployment.producer.call("set_share", tenant="large 0", share=share)
            large, small = _pairs(bench, deployment, "lease_from_both", blocks=blocks, n=n)
            what = f"lease {n} of {jobs:,} jobs, large tenant's share {share}"
            yield compare(what, milliseconds, large, "100 jobs", small)


def redis_backlog(bench: Bench) -> Iterator[Result]:
    """Compare the lease time with 1,000,000 ready jobs and with 1,000."""
    jobs, blocks = bench.size(1_000_000, least=1000), bench.size(200, step=2)
    with bench.deploy(TWO_QUEUES) as deployment:
        for queue, count in (("default", 1000), ("large", jobs)):
            deployment.producer.call("fill", name=queue, n=count, tenants=count // 10)
        for n in (1, 10):
            large, small = _pairs(bench, deployment, "lease_from_both", blocks=blocks, n=n)
            yield compare(f"lease {n} of {jobs:,} jobs", milliseconds, large, "1,000 jobs", small)


def redis_lease(bench: Bench) -> Iterator[Result]:
    """Compare leasing and acknowledging with bare round trips."""
    blocks = bench.size(20, step=2)
    with bench.deploy(REDIS) as deployment:
        for batch in (1, 10, 100):
            ours, bare = _pairs(bench, deployment, "lease_and_ack", blocks=blocks, batch=batch)
            yield compare(f"lease and ack, {batch} per call", rate, ours, "bare EVALSHA", bare)


def redis_enqueue(bench: Bench) -> Iterator[Result]:
    """Compare enqueuing to a Celery queue with vtrr-queue 0.1.0."""
    if find_spec("vtrr_queue") is None:
        print("Skipping: vtrr-queue is not installed. It needs Python 3.12.")
        return
    single = {"blocks": bench.size(20, step=2), "calls": 50, "n": 1}
    bulk = {"blocks": 4, "calls": 1, "n": bench.size(10_000)}
    with bench.deploy(REDIS) as deployment:
        for size in (single, bulk):
            for broker, full in (("full", True), ("empty", False)):
                ours, theirs = _pairs(bench, deployment, "enqueue_to_celery", full=full, **size)
                what = f"enqueue {size['n']:,} per call, {broker} broker"
                yield compare(what, rate, ours, "vtrr-queue", theirs)


def redis_memory(bench: Bench) -> Iterator[Result]:
    """Measure the memory that a waiting job takes."""
    each = bench.size(1000)
    with bench.deploy(REDIS) as deployment:
        for batch in (each, 1):
            size = deployment.producer.call("bytes_per_job", tenants=100, each=each, batch=batch)
            yield Result(f"memory per waiting job, {batch:,} per enqueue", f"{size:.0f} bytes")


def redis_blocking(bench: Bench) -> Iterator[Result]:
    """Measure the longest Redis command during bulk operations.

    Redis reports wall time, which other processes can inflate, so the best round is used.
    """
    with bench.deploy(REDIS) as deployment:
        for function, n, what in (
            ("block_by_enqueue", bench.size(100_000), "are enqueued"),
            ("block_by_purge", bench.size(200_000), "are purged"),
            ("block_by_due", bench.size(20_000), "become due"),
        ):
            seconds = min(deployment.producer.call(function, n=n) for _ in range(bench.rounds))
            yield Result(f"longest command while {n:,} jobs {what}", milliseconds(seconds))
