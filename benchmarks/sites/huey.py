"""Huey on SQLite or Redis, without results or periodic tasks."""

from __future__ import annotations

import time

from django.conf import settings
from huey import RedisHuey, SqliteHuey

from benchmarks.sites import jobs

if settings.REDIS_URL:
    huey = RedisHuey(url=settings.REDIS_URL, results=False, blocking=True)
else:
    huey = SqliteHuey(filename=settings.DATABASES["default"]["NAME"] + ".huey", results=False)
    _connect = huey.storage._create_connection

    def _connect_like_django() -> object:
        connection = _connect()
        connection.execute("PRAGMA synchronous=NORMAL")  # Huey only offers OFF and FULL.
        return connection

    huey.storage._create_connection = _connect_like_django
    huey.storage.close()

no_op, timed = huey.task()(jobs.no_op), huey.task()(jobs.timed)


def clear() -> None:
    huey.flush()


def send_no_op(tenant: str) -> None:
    no_op()


def send_timed(tenant: str, seconds: float) -> None:
    timed(tenant, time.time(), seconds)


def flood(n: int, seconds: float) -> None:
    for _ in range(n):
        timed("large", 0, seconds)


def work() -> None:
    # On SQLite it polls. This is how often vtrr_worker checks for new jobs there.
    huey.create_consumer(periodic=False, initial_delay=0.03, max_delay=0.03).run()
