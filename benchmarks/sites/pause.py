"""vtrr-django with a task to pause. See ``benchmarks.pause``."""

from __future__ import annotations

import time
from typing import Any

from django.core.management import call_command

from benchmarks.sites import jobs
from benchmarks.sites.vtrr_celery import app, clear, queue
from benchmarks.sites.vtrr_celery import work as celery_worker

__all__ = ["app", "clear"]


@queue.task
def broken(self: Any, number: int) -> None:
    jobs.report(number, "numbers")


@queue.task
def healthy(self: Any, sent_at: float, name: str) -> None:
    jobs.report(time.time() - sent_at, name)


def send_broken(n: int) -> None:
    broken.queue("large", [{"args": [number]} for number in range(n)])


def send_healthy(tenant: str) -> None:
    healthy.enqueue(time.time(), tenant, partition_key=tenant)


def ready_jobs() -> int:
    depth = queue.depth()
    return depth.ready + depth.leased


def pause() -> None:
    queue.pause_task(broken)


def resume() -> None:
    queue.resume_task(broken)


def work() -> None:
    if queue.config.celery_queue:
        celery_worker("--pool solo")
    else:
        call_command("vtrr_worker", verbosity=0, concurrency=4)
