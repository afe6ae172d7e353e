"""What the jobs do. They report to the benchmark by appending numbers to a file."""

from __future__ import annotations

import itertools
import os
import time

from django.conf import settings

REPORT_EVERY = 100

_log = os.open(settings.MORE["log"], os.O_WRONLY | os.O_APPEND | os.O_CREAT)
_count = itertools.count(1)


def _report(value: float) -> None:
    os.write(_log, f"{value}\n".encode())


def no_op() -> None:
    """Report the time once for every ``REPORT_EVERY`` jobs."""
    if next(_count) % REPORT_EVERY == 0:
        _report(time.time())


def timed(tenant: str, sent_at: float, seconds: float) -> None:
    """Sleep. A job of the small tenant first reports how long it waited."""
    if tenant == "small":
        _report(time.time() - sent_at)
    time.sleep(seconds)


def compute(steps: int) -> None:
    """Keep a core busy, then report the time."""
    sum(number * number for number in range(steps))
    _report(time.time())
