"""vtrr-django with tenants that misbehave. See ``benchmarks.neighbors``."""

from __future__ import annotations

import logging
import time
import uuid
from typing import Any

from django.db import connection, transaction
from django.test.utils import CaptureQueriesContext

from benchmarks.sites import jobs, vtrr
from benchmarks.sites.stores import redis_client
from benchmarks.sites.vtrr import clear, no_op, queue, send_timed
from vtrr_django import get_queue
from vtrr_django.conf import get_settings
from vtrr_django.models import Job, Partition
from vtrr_django.queues.schedules.schedule import Schedule

__all__ = ["clear", "send_timed"]


@queue.task(autoretry_for=[ValueError], default_retry_delay=0.1, max_retries=None)
def broken(self: Any) -> None:
    raise ValueError("This job always fails.")


@queue.task
def upload(self: Any, content: str) -> None:
    """Receive a large argument."""


@queue.task
def punctual(self: Any, due_at: float) -> None:
    jobs.report(time.time() - due_at, "delays")


@queue.task
def periodic(self: Any) -> None:
    jobs.report(time.time(), "periodic")


@queue.task
def plain_job(self: Any, items: int, seconds: float) -> None:
    began = time.time()
    for _ in range(items):
        time.sleep(seconds)
    jobs.report(time.time() - began, "plain")


@queue.task
def long_job(self: Any, items: int, seconds: float) -> None:
    jobs.report(time.time(), "starts")
    for _ in self.iterate("items", range(items)):
        time.sleep(seconds)
    jobs.report(time.time(), "ends")


@queue.task
def sign_up(self: Any) -> None:
    time.sleep(0.001)
    start_stream(1)


def start_stream(n: int) -> None:
    """Enqueue jobs for new tenants, each of which enqueues another."""
    for _ in range(n):
        sign_up.enqueue(partition_key=uuid.uuid4().hex)


def _background(self: Any, seconds: float) -> None:
    if seconds:
        jobs.report(time.time(), "starts")
        time.sleep(seconds)
    jobs.no_op()


BACKGROUND = {name: get_queue(name).task(_background) for name in get_settings().queues}


def flood_queues(names: list[str], n: int, seconds: float) -> None:
    """Divide jobs between these queues, and between ten tenants in each."""
    for name in names:
        for tenant in range(10):
            calls = [{"args": [seconds]}] * (n // len(names) // 10)
            BACKGROUND[name].queue(f"tenant {tenant}", calls)


def send_long(tenants: int, items: int, seconds: float, plain: bool = False) -> None:
    for tenant in range(tenants):
        (plain_job if plain else long_job).enqueue(items, seconds, partition_key=f"long {tenant}")


def send_newcomer(tenant: str) -> None:
    vtrr.timed.enqueue("small", time.time(), 0.001, partition_key=tenant)


def work(schedule: dict[str, int] | None = None, **options: Any) -> None:
    if schedule:
        _declare_schedule(**schedule)
    # Format the warnings about retries, but don't print them.
    logger = logging.getLogger("vtrr_django")
    logger.propagate = False
    logger.addHandler(logging.FileHandler("/dev/null"))
    vtrr.work(**options)


def analyze() -> None:
    """Update the statistics, and keep PostgreSQL from doing so again during a measurement."""
    tables = [model._meta.db_table for model in (Job, Partition)]
    with connection.cursor() as cursor:
        if connection.vendor == "mysql":
            cursor.execute(f"ANALYZE TABLE {', '.join(tables)}")
            cursor.fetchall()
        elif connection.vendor == "sqlite":
            cursor.execute("ANALYZE")
        else:
            for table in tables:
                cursor.execute(f"ALTER TABLE {table} SET (autovacuum_enabled = false)")
            cursor.execute("VACUUM ANALYZE")


def flood(n: int, tenants: int) -> None:
    for tenant in range(tenants):
        no_op.queue(f"tenant {tenant}", [{}] * (n // tenants))


def flood_one_by_one(n: int, tenants: int) -> None:
    with transaction.atomic():
        for number in range(n):
            no_op.enqueue(partition_key=f"tenant {number % tenants}")


def flood_due(n: int, due_at: float) -> None:
    """Schedule ``n`` jobs for one time, and another tenant's job for 10 ms later."""
    no_op.queue("large", [{"scheduled_at": due_at}] * n)
    punctual.enqueue(due_at + 0.01, partition_key="punctual", scheduled_at=due_at + 0.01)


def flood_broken(n: int) -> None:
    broken.queue("large", [{}] * n)


def flood_uploads(n: int) -> None:
    for _ in range(n):
        upload.enqueue("x" * 1_000_000, partition_key="large")


def flood_limited(n: int, tenants: int, seconds: int) -> None:
    """Let each tenant start one job in that time, at its own offset. Return when the first may."""
    keys = [f"tenant {tenant}" for tenant in range(tenants)]
    for key in keys:
        queue.set_partition(key, rate=f"1/{seconds}s")
    flood(n, tenants)
    begins = time.time() + tenants / 100
    for number, key in enumerate(keys):
        queue.throttle(max(0.0, begins + seconds * number / tenants - time.time()), key)
    time.sleep(max(0.0, begins - time.time()))


def _declare_schedule(n: int, spread: int) -> Schedule:
    """A run reports the time when it loads its tenants, and when it logs its result."""

    def tenants() -> list[str]:
        jobs.stamp()
        return [f"tenant {tenant}" for tenant in range(n)]

    def stamp(record: logging.LogRecord) -> bool:
        jobs.stamp()
        return True

    logger = logging.getLogger("vtrr_django.schedules")
    logger.setLevel(logging.INFO)
    logger.addFilter(stamp)
    return queue.schedule("yearly", periodic, every=365 * 86400, tenants=tenants, spread=spread)


def run_schedule(n: int, spread: int) -> None:
    _declare_schedule(n, spread).run_now()


def waiting_jobs() -> int:
    """Pause the queue, let the running job finish, and count the rest."""
    queue.pause()
    time.sleep(1)
    stats = queue.engine.stats()
    return stats.ready + stats.scheduled


def statements_of_empty_poll() -> int:
    """Use up the tenants' tokens, and count the SQL statements or Redis commands of a lease."""
    while leased := queue.lease(1000):
        for job in leased:
            queue.ack(job)
    if queue.config.engine != "redis":
        with CaptureQueriesContext(connection) as queries:
            queue.lease()
        return len(queries)
    client = redis_client()
    client.config_resetstat()
    queue.lease()
    calls = client.info("commandstats")
    return sum(one["calls"] for name, one in calls.items() if "config" not in name)


def failed_jobs() -> int:
    return len(queue.engine.failed_job_ids("small"))
