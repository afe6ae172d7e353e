"""The Celery app for the benchmark. ``settings.MORE`` selects which side it runs."""

from __future__ import annotations

import cProfile
import glob
import mmap
import pstats
import struct
import time
from pathlib import Path
from typing import Any

import django
import redis
from billiard.process import current_process
from celery import Celery, signals
from django.conf import settings

from benchmarks.sites import common
from benchmarks.sites.common import prepare

__all__ = ["app", "prepare"]

django.setup()
app = Celery("benchmark")
app.config_from_object("django.conf:settings", namespace="CELERY")

SIDE: str = settings.MORE["side"]
"""``plain``, ``ours``, or ``vtrr_queue``; also the name of its queues."""

_SLOT = struct.Struct("=Qd")
_SLOTS = 64


class JobCounter:
    """Each pool process's job count and last finish time, in a memory-mapped file."""

    def __init__(self, path: str) -> None:
        file = Path(path)
        if not file.exists():
            file.write_bytes(bytes(_SLOTS * _SLOT.size))
        with file.open("r+b") as opened:
            self._map = mmap.mmap(opened.fileno(), 0)
        self._slot: int | None = None

    def add(self) -> None:
        """Count one job of this process."""
        if self._slot is None:
            self._slot = getattr(current_process(), "index", 0) * _SLOT.size
        count, _ = _SLOT.unpack_from(self._map, self._slot)
        _SLOT.pack_into(self._map, self._slot, count + 1, time.time())

    def clear(self) -> None:
        self._map[:] = bytes(len(self._map))

    def read(self) -> tuple[int, float]:
        """Return the total count and the last finish time."""
        slots = list(_SLOT.iter_unpack(self._map))
        return sum(count for count, _ in slots), max(ended for _, ended in slots)


counter = JobCounter(settings.MORE["counter"])
store = redis.Redis.from_url(settings.CELERY_BROKER_URL)


def _no_op(self: Any) -> None:
    """Do nothing."""
    counter.add()


if SIDE == "plain":
    no_op = app.task(_no_op, name="no_op", bind=True, ignore_result=True)
elif SIDE == "ours":
    from vtrr_django import get_queue

    no_op = get_queue("ours").task(_no_op)
else:
    from vtrr_queue import VTRRQueue

    theirs = VTRRQueue(
        store,
        app,
        name=SIDE,
        celery_queue=SIDE,
        max_concurrency=settings.VTRR["QUEUES"]["ours"]["MAX_CONCURRENCY"],
    )
    no_op = theirs.task(_no_op)


def fill(n: int, tenants: int) -> None:
    """Enqueue ``n`` jobs, as many for each tenant."""
    counter.clear()
    store.config_resetstat()
    if SIDE == "plain":
        for _ in range(n):
            no_op.apply_async(queue=SIDE)
        return
    for tenant in range(tenants):
        no_op.queue(
            partition_key=f"tenant {tenant}", tasks=[{"args": []} for _ in range(n // tenants)]
        )


def wait(n: int, timeout: float) -> float:
    """Wait until ``n`` jobs have run, and return when the last one finished."""
    deadline = time.monotonic() + timeout
    while (info := counter.read())[0] < n:
        if time.monotonic() > deadline:
            raise TimeoutError(f"{info[0]:,} of {n:,} jobs of {SIDE} ran in {timeout:.0f} s")
        time.sleep(0.01)
    while store.llen(SIDE) and time.monotonic() < deadline:
        time.sleep(0.01)  # triggers that find nothing
    return info[1]


def commands(n: int) -> str:
    """Return what Redis did since :func:`fill` for each of ``n`` jobs."""
    return common.commands_per_job(store, n)


def server_pid() -> int:
    """Return the process of the Redis server, which runs on this machine."""
    info: Any = store.info("server")
    return int(info["process_id"])


# -- profile ---------------------------------------------------------------------------


@signals.worker_process_init.connect
def _profile_process(**kwargs: object) -> None:
    """Profile a pool process if ``settings.MORE`` has a path for the result."""
    path = settings.MORE.get("profile")
    if not path:
        return
    # Use CPU time, because the process is suspended while other sides are measured.
    profile = cProfile.Profile(time.process_time)

    def dump(**kwargs: object) -> None:
        profile.disable()
        profile.dump_stats(f"{path}.{getattr(current_process(), 'index', 0)}")

    signals.worker_process_shutdown.connect(dump, weak=False)
    profile.enable()


def read_profile(n: int) -> str:
    """Return where the processor time of the pool went, for each of ``n`` jobs."""
    profile = pstats.Stats(*glob.glob(settings.MORE["profile"] + ".*"))
    return f"{common.top(profile, n, functions=40)}\n{commands(n)}"
