"""The calls that the benchmark makes to the library named in ``settings.MORE``."""

from __future__ import annotations

import importlib
import random
import time

from django.conf import settings
from django.db import connection

from benchmarks.sites import common
from benchmarks.sites.common import gather_statistics, prepare

__all__ = ["gather_statistics", "prepare"]

TENANTS = 10

library = importlib.import_module(f"{__package__}.{settings.MORE['library']}")


def clear() -> None:
    """Delete all jobs and their history."""
    common.empty_tables()
    library.clear()


def count_connections() -> int:
    """Return the number of connections to the library's Redis server or database. SQLite has 0."""
    if url := settings.MORE["redis"]:
        import redis  # noqa: PLC0415 - it is optional

        with redis.Redis.from_url(url) as client:
            return len(client.client_list())
    sql = {
        "postgresql": "SELECT count(*) FROM pg_stat_activity "
        "WHERE datname = current_database() AND backend_type = 'client backend'",
        "mysql": "SELECT count(*) FROM information_schema.processlist WHERE db = DATABASE()",
    }
    with connection.cursor() as cursor:
        cursor.execute(sql.get(connection.vendor, "SELECT 0"))
        return int(cursor.fetchone()[0])


def enqueue(n: int) -> float:
    """Enqueue no-op jobs one at a time, and return the seconds that it took."""
    tenants = [f"tenant {number % TENANTS}" for number in range(n)]
    started = time.perf_counter()
    for tenant in tenants:
        library.send_no_op(tenant)
    return time.perf_counter() - started


def trickle(n: int, pause: float, seconds: float) -> None:
    """Enqueue the small tenant's jobs. Random pauses keep them out of step with any polling."""
    pauses = random.Random(n)
    for _ in range(n):
        time.sleep(pause * pauses.uniform(0.5, 1.5))
        library.send_timed("small", seconds)


def enqueue_in_turns(n: int, fault: str, bad_jobs: int) -> None:
    """Enqueue short and bad jobs in fair order, so that every library starts with that order."""
    for number in range(n):
        turn, tenant = divmod(number, TENANTS)
        library.send_short(f"tenant {tenant}", number)
        if tenant == TENANTS - 1 and turn < bad_jobs:
            library.send_bad(fault)


def __getattr__(name: str) -> object:
    return getattr(library, name)
