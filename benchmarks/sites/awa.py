"""awa-pg, whose worker is written in Rust and calls async Python functions."""

from __future__ import annotations

import asyncio
import functools
import time
from dataclasses import dataclass
from typing import Any

import awa
from django.db import connection

from benchmarks.sites import jobs
from benchmarks.sites.stores import postgres_url


@dataclass
class NoOp:
    pass


@dataclass
class Timed:
    tenant: str
    sent_at: float
    seconds: float


@dataclass
class Pause:
    seconds: float


@functools.cache
def _client() -> Any:
    return awa.Client(postgres_url())


def migrate() -> None:
    _client().migrate()
    _client().install_queue_storage()  # Its newer engine, which a worker would also switch to.


def clear() -> None:
    _client().close()
    _client.cache_clear()
    with connection.cursor() as cursor:
        cursor.execute("DROP SCHEMA awa CASCADE")
    migrate()


def send_no_op(tenant: str) -> None:
    _client().insert(NoOp())


def send_timed(tenant: str, seconds: float) -> None:
    _client().insert(Timed(tenant, time.time(), seconds))


def flood(n: int, seconds: float) -> None:
    _client().enqueue_many_copy([Timed("large", 0, seconds)] * n)


def send_pauses(n: int, seconds: float, tenants: int) -> None:
    _client().enqueue_many_copy([Pause(seconds)] * n)


async def _work(concurrency: int) -> None:
    client = awa.AsyncClient(postgres_url())

    @client.task(NoOp)
    async def no_op(job: Any) -> None:
        jobs.no_op()

    @client.task(Timed)
    async def timed(job: Any) -> None:
        jobs.timed(job.args.tenant, job.args.sent_at, job.args.seconds)

    @client.task(Pause)
    async def pause(job: Any) -> None:
        await asyncio.sleep(job.args.seconds)
        jobs.count()

    await client.start([("default", concurrency)])
    await asyncio.Event().wait()


def work(concurrency: int = 50) -> None:
    asyncio.run(_work(concurrency))
