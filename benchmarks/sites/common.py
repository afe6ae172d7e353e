"""Helpers that both sides of a comparison use."""

from __future__ import annotations

import cProfile
import pstats
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from django.apps import apps
from django.core.management import call_command
from django.db import connections

waits: dict[str, list[float]] = {}
"""Seconds each tenant's jobs waited for their start in this process."""


def no_op() -> None:
    """Do nothing."""


def timed_job(tenant: str, sent_at: float, seconds: float) -> None:
    """Record how long this job waited, then sleep."""
    waits.setdefault(tenant, []).append(time.time() - sent_at)
    time.sleep(seconds)


def prepare() -> None:
    """Migrate every database."""
    for alias in connections:
        call_command("migrate", database=alias, verbosity=0, interactive=False)


def empty_tables() -> None:
    """Truncate every table."""
    for alias in connections:
        connection = connections[alias]
        tables = [model._meta.db_table for model in apps.get_models()]
        with connection.cursor() as cursor:
            if connection.vendor == "postgresql":
                cursor.execute(f"TRUNCATE {', '.join(tables)} CASCADE")
                continue
            for table in tables:
                verb = "DELETE FROM" if connection.vendor == "sqlite" else "TRUNCATE TABLE"
                cursor.execute(f"{verb} {table}")


def gather_statistics() -> None:
    """Update the query planner's statistics."""
    for alias in connections:
        connection = connections[alias]
        tables = [model._meta.db_table for model in apps.get_models()]
        with connection.cursor() as cursor:
            if connection.vendor == "mysql":
                cursor.execute("ANALYZE TABLE " + ", ".join(tables))
                cursor.fetchall()
            elif connection.vendor == "postgresql":
                cursor.execute("VACUUM ANALYZE")


def megabytes() -> float:
    """Return this process's resident memory in MB, or 0 if it is unknown."""
    try:
        lines = Path("/proc/self/status").read_text().splitlines()
    except OSError:
        return 0.0
    return next(int(line.split()[1]) / 1024 for line in lines if line.startswith("VmRSS:"))


# -- profiles --------------------------------------------------------------------------


def profiled(work: Callable[[], object], jobs: int) -> str:
    """Profile ``work`` and report the time per job."""
    profile = cProfile.Profile()
    profile.runcall(work)
    return top(pstats.Stats(profile), jobs)


def top(profile: pstats.Stats, jobs: int, functions: int = 22) -> str:
    """Return the functions with most time of their own, in microseconds per job."""
    stats: dict[Any, Any] = profile.stats  # type: ignore[attr-defined]
    rows = sorted(stats.items(), key=lambda row: -row[1][2])[:functions]
    total = sum(row[2] for row in stats.values())
    lines = [
        f"{total / jobs * 1e6:.0f} us per job, the profiler's own cost included",
        f"{'calls/job':>10}{'own us':>9}{'with callees':>14}  function",
    ]
    for (path, line, name), (_, calls, own, cumulative, _) in rows:
        where = name if path == "~" else f"{'/'.join(path.split('/')[-3:])}:{line} {name}"
        times = f"{own / jobs * 1e6:>9.1f}{cumulative / jobs * 1e6:>14.1f}"
        lines.append(f"{calls / jobs:>10.2f}{times}  {where}")
    return "\n".join(lines)


def commands_per_job(server: Any, jobs: int) -> str:
    """Return what Redis has done since its statistics were reset: calls and time per job."""
    info = {
        name.removeprefix("cmdstat_"): item
        for name, item in server.info("commandstats").items()
        if item["calls"] * 20 >= jobs
    }
    rows = sorted(info.items(), key=lambda row: -row[1]["usec"])
    return "Redis, calls and us per job: " + ", ".join(
        f"{name} {item['calls'] / jobs:.2f} {item['usec'] / jobs:.0f}" for name, item in rows
    )
