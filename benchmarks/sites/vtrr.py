"""vtrr-django with ``vtrr_worker``."""

from __future__ import annotations

import time
from typing import Any

from django.core.management import call_command

from benchmarks.sites import jobs
from vtrr_django import get_queue

queue = get_queue("default")


@queue.task
def no_op(self: Any) -> None:
    jobs.no_op()


@queue.task
def single_query(self: Any) -> None:
    jobs.single_query()


@queue.task
def timed(self: Any, tenant: str, sent_at: float, seconds: float) -> None:
    jobs.timed(tenant, sent_at, seconds)


@queue.task
def played(self: Any, tenant: str, sent_at: float, seconds: float) -> None:
    jobs.played(tenant, sent_at, seconds)


@queue.task
def compute(self: Any, steps: int) -> None:
    jobs.compute(steps)


@queue.task
def wait(self: Any, seconds: float) -> None:
    jobs.report(time.time(), "starts")
    time.sleep(seconds)
    jobs.report(time.time(), "ends")


@queue.task
def pause_and_count(self: Any, seconds: float) -> None:
    time.sleep(seconds)
    jobs.count()


def clear() -> None:
    if queue.config.engine == "redis":
        queue.engine.commands.call("FLUSHDB")  # type: ignore[attr-defined]


def send_no_op(tenant: str) -> None:
    no_op.enqueue(partition_key=tenant)


def send_with_lock(name: str) -> None:
    no_op.using(lock=name, partition_key="large").enqueue()


def send_timed(tenant: str, seconds: float) -> None:
    timed.enqueue(tenant, time.time(), seconds, partition_key=tenant)


def send_played(tenant: str, seconds: float) -> None:
    played.enqueue(tenant, time.time(), seconds, partition_key=tenant)


def flood(n: int, seconds: float) -> None:
    timed.queue("large", [{"args": ["large", 0, seconds]}] * n)


def send_no_ops(n: int, tenants: int = 10) -> None:
    for tenant in range(tenants):
        no_op.queue(f"tenant {tenant}", [{}] * (n // tenants))


def send_single_queries(n: int) -> None:
    for tenant in range(10):
        single_query.queue(f"tenant {tenant}", [{}] * (n // 10))


def send_blocked(n: int) -> None:
    """Enqueue jobs that wait for a lock whose holder will retry in an hour."""
    no_op.queue("large", [{"lock": "blocked", "ordered": True}] * (n + 1))
    queue.retry(queue.lease()[0], 3600)


def send_ordered(n: int) -> None:
    no_op.queue("large", [{"lock": "free", "ordered": True}] * n)


def send_waits(n: int, seconds: float) -> None:
    for tenant in range(10):
        wait.queue(f"tenant {tenant}", [{"args": [seconds]}] * (n // 10))


def send_pauses(n: int, seconds: float, tenants: int) -> None:
    for tenant in range(tenants):
        pause_and_count.queue(f"tenant {tenant}", [{"args": [seconds]}] * (n // tenants))


def send_computations(n: int, steps: int) -> None:
    compute.queue("large", [{"args": [steps]}] * n)


def work(**options: Any) -> None:
    call_command("vtrr_worker", verbosity=0, **options)
