"""The same Django tasks as in ``tasks_db``, with ``FairBackend`` and ``vtrr_worker``."""

from __future__ import annotations

import time
from typing import Any

from django.core.management import call_command

from benchmarks.sites import common, tasks_db
from benchmarks.sites.common import prepare, waits
from vtrr_django import tenant

__all__ = ["prepare", "waits"]


def _work() -> float:
    started = time.perf_counter()
    call_command("vtrr_worker", "--burst", verbosity=0)
    return time.perf_counter() - started


def end_to_end(n: int) -> dict[str, float]:
    with tenant("acme"):
        return tasks_db.end_to_end(n, _work)


def flood(n: int, seconds: float) -> None:
    with tenant("heavy"):
        tasks_db.flood(n, seconds)


def trickle(n: int, pause: float, seconds: float) -> None:
    with tenant("light"):
        tasks_db.trickle(n, pause, seconds)


def work_timed_jobs() -> dict[str, Any]:
    return {"seconds": _work(), "waits": common.waits}
