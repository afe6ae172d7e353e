"""Time operations in alternating blocks. See ``benchmarks.operations``."""

from __future__ import annotations

import json
import time
import uuid
from collections.abc import Callable, Sequence
from typing import Any

from benchmarks.sites.stores import empty_tables
from vtrr_django import get_queue
from vtrr_django.domain.job import LeasedJob, NewJob, Outcome, OutcomeKind
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.domain.job.states import State
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.models import Job
from vtrr_django.queues.queue import Queue

TASK_NAME = "shop.tasks.process"
"""A name of typical length, because it adds to each job's memory."""

BLOCK = 20

Pairs = list[tuple[float, float]]

queue = get_queue("default")


@queue.task
def one_argument(self: Any, number: int) -> None:
    """Do nothing with a number."""


def alternate(blocks: int, ours: Callable[[], float], theirs: Callable[[], float]) -> Pairs:
    """Measure both sides for each block, and reverse their order in every other block."""
    pairs = []
    for number in range(blocks):
        found = {side: side() for side in ((theirs, ours) if number % 2 else (ours, theirs))}
        pairs.append((found[ours], found[theirs]))
    return pairs


def new_jobs(tenants: Sequence[str]) -> list[NewJob]:
    """Return one job for each item of ``tenants``."""
    payload = '{"args":[1],"kwargs":{}}'
    return [
        NewJob(id=job_id, task_name=TASK_NAME, payload=payload, partition_key=tenant)
        for job_id, tenant in zip(new_job_ids(len(tenants)), tenants, strict=True)
    ]


def fill(name: str, n: int, tenants: int, prefix: str = "tenant") -> None:
    """Add ``n`` jobs to a queue, evenly divided between the tenants."""
    keys = [f"{prefix} {number % tenants}" for number in range(n)]
    for start in range(0, n, 100_000):
        get_queue(name).engine.enqueue(new_jobs(keys[start : start + 100_000]), {})


def ack_and_lease(queue: Queue, leased: list[LeasedJob], n: int) -> list[LeasedJob]:
    acks = [
        Outcome(kind=OutcomeKind.ACK, job_id=job.id, token=job.token, runtime=0.001)
        for job in leased
    ]
    return queue.source.exchange(
        LeaseRequest(acks, n, "benchmark", queue.config.lease_seconds)
    ).jobs


def _row(number: int) -> dict[str, Any]:
    """Return the column values that an enqueue would insert."""
    now = time.time_ns() // 1000
    return {
        "id": str(uuid.uuid4()),
        "queue": "default",
        "partition_key": "acme",
        "task_name": one_argument.name,
        "payload": json.dumps({"args": [number], "kwargs": {}}),
        "state": State.READY.value,
        "scheduled_at": now,
        "created_at": now,
    }


def save_row(number: int) -> None:
    Job.objects.create(**_row(number))


def enqueue_singly(blocks: int, *, idle: bool) -> Pairs:
    """Return the rates of ``enqueue()`` and ``create()``. An ``idle`` tenant has no backlog."""

    def enqueue() -> float:
        if idle:
            queue.purge()
        started = time.perf_counter()
        for number in range(BLOCK):
            one_argument.enqueue(number, partition_key=f"idle {number}" if idle else "acme")
        return BLOCK / (time.perf_counter() - started)

    def create() -> float:
        started = time.perf_counter()
        for number in range(BLOCK):
            Job.objects.create(**_row(number))
        return BLOCK / (time.perf_counter() - started)

    empty_tables()
    one_argument.enqueue(-1, partition_key="acme")
    enqueue()  # This creates the tenants.
    return alternate(blocks, enqueue, create)


def enqueue_in_bulk(n: int) -> Pairs:
    """Return the rates of ``queue()`` and ``bulk_create()``, each on an empty table."""

    def enqueue() -> float:
        empty_tables()
        started = time.perf_counter()
        one_argument.queue("acme", [{"args": [number]} for number in range(n)])
        return n / (time.perf_counter() - started)

    def create() -> float:
        empty_tables()
        started = time.perf_counter()
        Job.objects.bulk_create([Job(**_row(number)) for number in range(n)])
        return n / (time.perf_counter() - started)

    return alternate(2, enqueue, create)


def set_share(tenant: str, share: float) -> None:
    for name in ("default", "large"):
        get_queue(name).set_partition(tenant, share=share)


def lease_from_both(blocks: int, n: int) -> Pairs:
    """Return the seconds per lease in the large and the small queue. Replace each leased job."""

    def lease(queue: Queue) -> float:
        started = time.perf_counter()
        jobs = queue.lease(n)
        seconds = time.perf_counter() - started
        if len(jobs) < n:
            raise RuntimeError(f"Leased only {len(jobs)} of {n} jobs from {queue.name}.")
        ack_and_lease(queue, jobs, 0)
        queue.engine.enqueue(new_jobs([job.partition_key for job in jobs]), {})
        return seconds

    return alternate(blocks, lambda: lease(get_queue("large")), lambda: lease(queue))
