"""What the jobs do. They report to the benchmark by appending numbers to files."""

from __future__ import annotations

import ctypes
import functools
import itertools
import json
import os
import re
import resource
import subprocess
import time
from pathlib import Path

from django.conf import settings
from django.db import connection

REPORT_EVERY = 100

_count = itertools.count(1)


@functools.cache
def _log(name: str) -> int:
    return os.open(Path(settings.LOGS, name), os.O_WRONLY | os.O_APPEND | os.O_CREAT)


def report(value: float, name: str = "times") -> None:
    """Append a number to the file of that name."""
    os.write(_log(name), f"{value}\n".encode())


def no_op() -> None:
    """Report the time once for every ``REPORT_EVERY`` jobs."""
    if next(_count) % REPORT_EVERY == 0:
        report(time.time())


def stamp(seconds: float = 0) -> None:
    """Report the time. Unlike ``no_op()``, this gives an exact count on several processes."""
    if seconds:
        time.sleep(seconds)
    report(time.time())


def count() -> None:
    """Report the time. A process's first call also reports that its worker is running."""
    if next(_count) == 1:
        report(os.getpid(), "workers")
    report(time.time())


def sleep(seconds: float) -> None:
    """Sleep unless ``seconds`` is 0, then report the time."""
    if seconds:
        time.sleep(seconds)
    report(time.time())


def timed(tenant: str, sent_at: float, seconds: float) -> None:
    """Sleep. A job of the small tenant first reports how long it waited."""
    if tenant == "small":
        report(time.time() - sent_at, "waits")
    if seconds:
        time.sleep(seconds)


def played(tenant: str, sent_at: float, seconds: float) -> None:
    """Report the fields of ``traces.Played``, and sleep."""
    now = time.time()
    os.write(_log("played"), f"{json.dumps([tenant, sent_at, now, now + seconds])}\n".encode())
    if seconds:
        time.sleep(seconds)


def call_service(tenant: str, seconds: float) -> None:
    """Report the time in a file for the tenant, and then sleep."""
    report(time.time(), tenant)
    time.sleep(seconds)


def compute(steps: int) -> None:
    """Keep a core busy, then report the time."""
    sum(number * number for number in range(steps))
    report(time.time())


def render(page_seconds: float) -> None:
    """Hold the GIL for one page at a time, as a PDF library does, until the file "stop" exists."""
    began = time.thread_time()
    sum(range(1_000_000))  # A loop in C never releases the GIL.
    steps = round(1_000_000 * page_seconds / (time.thread_time() - began))
    report(time.time(), "renders")
    while not Path(settings.LOGS, "stop").exists():
        sum(range(steps))


def query(count: int, sent_at: float) -> None:
    """Run trivial queries, and report the time since the job was enqueued."""
    with connection.cursor() as cursor:
        for _ in range(count):
            cursor.execute("SELECT 1")
    report(time.time() - sent_at)


def single_query() -> None:
    """Run one trivial query, and then do the same as ``no_op()``."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT 1")
    no_op()


def record(event: str, value: int = 0) -> None:
    """Append an event for ``benchmarks.crashes``."""
    os.write(_log("events"), f"{json.dumps([event, time.time(), os.getpid(), value])}\n".encode())


def short(number: int) -> None:
    """Wait for 10 ms."""
    record("start", number)
    time.sleep(0.01)
    record("end", number)


def bad(fault: str) -> None:
    """Crash, allocate memory until the benchmark kills the process, or hang in C."""
    record("bad")
    if fault == "crash":
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
        ctypes.string_at(0)
    elif fault == "memory":
        blocks = []
        for _ in range(100):  # Stop at 1 GB, in case the benchmark is no longer watching.
            blocks.append(b"x" * 10_000_000)
            time.sleep(0.05)
    else:
        record("program", subprocess.Popen(["/bin/sleep", "180"]).pid)
        re.match(r"(a+)+$", "a" * 60 + "!")
