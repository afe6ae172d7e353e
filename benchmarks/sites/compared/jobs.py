"""What the jobs do. They report to the benchmark by appending numbers to files."""

from __future__ import annotations

import functools
import itertools
import os
import time
from pathlib import Path

from django.conf import settings

REPORT_EVERY = 100

_count = itertools.count(1)


@functools.cache
def _log(name: str) -> int:
    return os.open(Path(settings.MORE["logs"], name), os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def report(value: float, name: str = "times") -> None:
    """Append a number to the file of that name."""
    os.write(_log(name), f"{value}\n".encode())


def no_op() -> None:
    """Report the time once for every ``REPORT_EVERY`` jobs."""
    if next(_count) % REPORT_EVERY == 0:
        report(time.time())


def timed(tenant: str, sent_at: float, seconds: float) -> None:
    """Sleep. A job of the small tenant first reports how long it waited."""
    if tenant == "small":
        report(time.time() - sent_at, "waits")
    time.sleep(seconds)


def compute(steps: int) -> None:
    """Keep a core busy, then report the time."""
    sum(number * number for number in range(steps))
    report(time.time())
