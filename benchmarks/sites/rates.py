"""Tenants with backlogs behind rate limits. See ``benchmarks.rates``."""

from __future__ import annotations

from typing import Any

from celery import Celery
from django.conf import settings
from django.core.management import call_command

from benchmarks.sites import jobs
from vtrr_django import get_queue

app = Celery("benchmark", broker=settings.REDIS_URL)
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)


def _register(queue: str) -> Any:
    @get_queue(queue).task(name=f"call_{queue}")
    def call(self: Any, tenant: str, seconds: float) -> None:
        jobs.call_service(tenant, seconds)

    return call


_tasks = {name: _register(name) for name in settings.VTRR["QUEUES"]}


def send(queue: str, tenant: str, n: int, seconds: float) -> None:
    _tasks[queue].queue(tenant, [{"args": [tenant, seconds]}] * n)


def send_mixed(n: int) -> None:
    items = [{"args": ["neighbor", 0 if number % 10 else 0.1]} for number in range(n)]
    _tasks["default"].queue("neighbor", items)


def work(concurrency: int) -> None:
    if get_queue("default").config.celery_queue is None:
        call_command("vtrr_worker", verbosity=0, queue=list(_tasks), concurrency=concurrency)
    else:
        options = "--loglevel WARNING --without-gossip --without-mingle --without-heartbeat"
        options += f" --concurrency {concurrency} --queues {','.join(_tasks)}"
        app.worker_main(["--quiet", "worker", *options.split()])
