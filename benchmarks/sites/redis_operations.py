"""Time operations on Redis. The queue ``ours`` uses Celery, like vtrr-queue."""

from __future__ import annotations

import functools
import time
from typing import Any

from celery import Celery
from django.conf import settings

from benchmarks.sites.operations import (
    TASK_NAME,
    Pairs,
    ack_and_lease,
    alternate,
    fill,
    new_jobs,
    queue,
)
from benchmarks.sites.stores import empty_tables, longest_redis_command, redis_client
from vtrr_django import get_queue

BLOCK, PAYLOAD_BYTES = 300, 78

app = Celery("benchmark", broker=settings.REDIS_URL)
app.conf.update(task_ignore_result=True)
celery_queue, server = get_queue("ours"), redis_client()


@celery_queue.task
def our_task(self: Any, number: int) -> None:
    """Do nothing with a number."""


@functools.cache
def _their_task() -> Any:
    from vtrr_queue import VTRRQueue  # noqa: PLC0415 - it is optional

    def process(self: Any, number: int) -> None:
        """Do nothing with a number."""

    process.__module__ = "shop.tasks"  # Each job includes its task's name.
    limit = celery_queue.config.max_concurrency
    theirs = VTRRQueue(server, app, name="theirs", celery_queue="theirs", max_concurrency=limit)
    return theirs.task(process)


def _flush() -> None:
    """Delete all jobs and their records, and wait until the server's memory is freed."""
    empty_tables()
    server.flushall(asynchronous=True)
    while server.info("memory")["lazyfree_pending_objects"]:
        time.sleep(0.1)


def lease_and_ack(blocks: int, batch: int) -> Pairs:
    """Return the rates of leased jobs and of empty scripts on the same client."""
    _flush()
    fill("default", (blocks + 1) * BLOCK, tenants=20)
    client = queue.engine.commands.client
    digest = client.script_load("return 1")
    leased = queue.lease(batch)

    def cycle() -> float:
        nonlocal leased
        started = time.perf_counter()
        for _ in range(0, BLOCK, batch):
            leased = ack_and_lease(queue, leased, batch)
        return BLOCK / (time.perf_counter() - started)

    def bare() -> float:
        started = time.perf_counter()
        for _ in range(BLOCK):
            client.execute_command("EVALSHA", digest, 0)
        return BLOCK / (time.perf_counter() - started)

    pairs = alternate(blocks, cycle, bare)
    if len(leased) < batch:
        raise RuntimeError("The queue ran out of jobs.")
    return pairs


def enqueue_to_celery(blocks: int, calls: int, n: int, *, full: bool) -> Pairs:
    """Return our and vtrr-queue's rates for blocks of ``calls`` calls with ``n`` jobs each.

    If the broker is ``full``, no trigger is sent. Otherwise, each call sends triggers.
    """

    def block(task: Any, broker: str) -> float:
        if n > 1:
            _flush()
        seconds = 0.0
        for _ in range(calls):
            server.delete(broker)
            if full:
                server.lpush(broker, *["a trigger"] * celery_queue.config.max_concurrency)
            tasks = [{"args": [number]} for number in range(n)]
            started = time.perf_counter()
            task.queue(partition_key="acme", tasks=tasks)
            seconds += time.perf_counter() - started
        return calls * n / seconds

    _flush()
    theirs = _their_task()
    return alternate(blocks, lambda: block(our_task, "ours"), lambda: block(theirs, "theirs"))


def bytes_per_job(tenants: int, each: int, batch: int) -> float:
    """Return the memory per waiting job, when ``batch`` jobs are enqueued at a time."""
    _flush()
    template = '{"args":["%s","force"],"kwargs":{}}'
    item = {"task": TASK_NAME, "args": ["x" * (PAYLOAD_BYTES - len(template % "")), "force"]}
    before = _used_memory()
    for tenant in range(tenants):
        for _ in range(0, each, batch):
            queue.put_all([{**item, "partition_key": f"tenant {tenant}"}] * batch)
    return (_used_memory() - before) / (tenants * each)


def _used_memory() -> int:
    """Wait for Redis to finish rehashing, which temporarily uses two tables."""
    previous = 0
    while abs((used := int(server.info("memory")["used_memory"])) - previous) >= 4096:
        previous = used
        time.sleep(0.2)
    return used


def block_by_enqueue(n: int) -> float:
    _flush()
    longest_redis_command()
    queue.put_all([{"task": TASK_NAME, "partition_key": "tenant 0", "args": [1]}] * n)
    return longest_redis_command()


def block_by_purge(n: int) -> float:
    _flush()
    fill("default", n, tenants=100)
    longest_redis_command()
    queue.purge()
    return longest_redis_command()


def block_by_due(n: int) -> float:
    """Lease and reclaim until ``n`` jobs that became due at once are ready."""
    _flush()
    jobs = new_jobs([f"tenant {number % 100}" for number in range(n)])
    queue.engine.enqueue([job._replace(delay=0.1) for job in jobs], {})
    time.sleep(0.2)
    longest_redis_command()
    queue.lease(1)
    for _ in range(0, n, 400):
        queue.engine.reclaim()
    if queue.engine.stats().scheduled:
        raise RuntimeError("Some jobs are still scheduled.")
    return longest_redis_command()
