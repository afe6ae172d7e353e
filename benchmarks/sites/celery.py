"""Plain Celery on Redis, without results. The solo pool is its fastest for one job at a time."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import Any

from celery import Celery, signals
from django.conf import settings

from benchmarks.sites import jobs

app = Celery("benchmark", broker=settings.REDIS_URL)
app.conf.update(task_ignore_result=True, broker_connection_retry_on_startup=True)

no_op, timed, sleep = app.task(jobs.no_op), app.task(jobs.timed), app.task(jobs.sleep)
stamp, short, bad = app.task(jobs.stamp), app.task(jobs.short), app.task(jobs.bad)
played, render, query = app.task(jobs.played), app.task(jobs.render), app.task(jobs.query)
single_query = app.task(jobs.single_query)

_FAILURES = Path(settings.LOGS, "failures")


@signals.task_failure.connect
def record_failure(sender: Any, task_id: str, exception: BaseException, **kwargs: Any) -> None:
    tenant = "bad" if sender.name == bad.name else "other"
    with _FAILURES.open("a") as log:
        log.write(json.dumps([task_id, [tenant, repr(exception)]]) + "\n")


def clear() -> None:
    app.control.purge()


def send_no_op(tenant: str) -> None:
    no_op.delay()


def send_timed(tenant: str, seconds: float) -> None:
    timed.delay(tenant, time.time(), seconds)


def send_played(tenant: str, seconds: float) -> None:
    played.delay(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    with app.producer_or_acquire() as producer:
        for _ in range(n):
            timed.apply_async(("large", 0, seconds), producer=producer)


def send_stamps(n: int, seconds: float) -> None:
    for _ in range(n):
        stamp.delay(seconds)


def send_sleeps(n: int, seconds: float) -> None:
    for _ in range(n):
        sleep.delay(seconds)


def send_short(tenant: str, number: int) -> None:
    short.delay(number)


def send_bad(fault: str) -> None:
    bad.apply_async([fault], time_limit=1 if fault == "hang" else None)


def send_render(page_seconds: float) -> None:
    render.delay(page_seconds)


def send_queries(count: int) -> None:
    query.delay(count, time.time())


def send_single_queries(n: int) -> None:
    for _ in range(n):
        single_query.delay()


def live_jobs() -> int:
    return 0  # A job that has started is never delivered again.


def failures() -> list[list[str]]:
    _FAILURES.touch()
    by_id = dict(map(json.loads, _FAILURES.read_text().splitlines()))  # A time limit is sent twice.
    return list(by_id.values())


def work(pool: str = "--pool solo") -> None:
    options = f"{pool} --loglevel WARNING --without-gossip --without-mingle --without-heartbeat"
    app.worker_main(["--quiet", "worker", *options.split()])
