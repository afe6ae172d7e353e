"""PgQueuer on asyncpg and uvloop, as its own command runs it."""

from __future__ import annotations

import asyncio
import functools
import json
import time
from typing import Any

import asyncpg
import uvloop
from pgqueuer import PgQueuer, Queries

from benchmarks.sites import jobs
from benchmarks.sites.stores import postgres_url

_run = uvloop.new_event_loop().run_until_complete


@functools.cache
def _queries() -> Any:
    return Queries.from_asyncpg_connection(_run(asyncpg.connect(postgres_url())))


def migrate() -> None:
    _run(_queries().install())


def clear() -> None:
    _run(_queries().clear_queue())
    _run(_queries().clear_queue_log())


def send_no_op(tenant: str) -> None:
    _run(_queries().enqueue("no_op", None))


def send_timed(tenant: str, seconds: float) -> None:
    _run(_queries().enqueue("timed", json.dumps([tenant, time.time(), seconds]).encode()))


def flood(n: int, seconds: float) -> None:
    _run(
        _queries().enqueue(["timed"] * n, [json.dumps(["large", 0, seconds]).encode()] * n, [0] * n)
    )


def send_pauses(n: int, seconds: float, tenants: int) -> None:
    _run(_queries().enqueue(["pause"] * n, [json.dumps(seconds).encode()] * n, [0] * n))


async def _work(concurrency: int | None) -> None:
    app = PgQueuer.from_asyncpg_connection(await asyncpg.connect(postgres_url()))

    @app.entrypoint("no_op")
    async def no_op(job: Any) -> None:
        jobs.no_op()

    @app.entrypoint("timed")
    async def timed(job: Any) -> None:
        jobs.timed(*json.loads(job.payload))

    @app.entrypoint("pause")
    async def pause(job: Any) -> None:
        await asyncio.sleep(json.loads(job.payload))
        jobs.count()

    # It requires a limit of at least two batches.
    limits = concurrency and {"max_concurrent_tasks": concurrency, "batch_size": concurrency // 2}
    await app.run(**(limits or {}))


def work(concurrency: int | None = None) -> None:
    _run(_work(concurrency))
