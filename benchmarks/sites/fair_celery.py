"""The plain Celery app and its unchanged tasks, with ``make_fair()``."""

from __future__ import annotations

import uuid

from benchmarks.sites import celery as plain
from vtrr_django import get_queue, tenant
from vtrr_django.contrib.celery import make_fair
from vtrr_django.domain.job import NewJob
from vtrr_django.domain.job.ids import new_job_ids
from vtrr_django.domain.job.states import State

TENANTS = 10
BATCH = 5000

make_fair(plain.app)

queue = get_queue("default")
work = plain.work


def clear() -> None:
    if queue.config.engine == "redis":
        queue.engine.commands.call("FLUSHDB")  # type: ignore[attr-defined]


def send_timed(key: str, seconds: float) -> None:
    with tenant(key):
        plain.send_timed(key, seconds)


def send_played(key: str, seconds: float) -> None:
    with tenant(key):
        plain.send_played(key, seconds)


def flood(n: int, seconds: float) -> None:
    """Send one task, and copy its job with new task ids, which is much faster than sending all."""
    with tenant("large"):
        task_id = plain.timed.delay("large", 0, seconds).id
    (sent,) = queue.engine.jobs(State.READY, partition_key="large").jobs
    for done in range(1, n, BATCH):
        copies = [
            NewJob(
                job_id, sent.task_name, sent.payload.replace(task_id, str(uuid.uuid4())), "large"
            )
            for job_id in new_job_ids(min(BATCH, n - done))
        ]
        queue.engine.enqueue(copies, {})


def send_sleeps(n: int, seconds: float) -> None:
    for number in range(n):
        with tenant(f"tenant {number % TENANTS}"):
            plain.sleep.delay(seconds)
