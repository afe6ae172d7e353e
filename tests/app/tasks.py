"""Tasks for tests that start real workers; they tell what they do by files."""

import contextlib
import ctypes
import multiprocessing
import os
import re
import resource
import signal
import subprocess
import threading
import time
import warnings
from pathlib import Path
from typing import Any

from django.db import connections

from tests.races.gil import hold_the_gil
from tests.services import has_proc
from vtrr_django import Discard, JobStopped, get_queue

LONGEST = 60.0

default = get_queue("default")
# tests.settings declare no queue of this name.
undeclared = get_queue("defautl")


@default.task
def write(self: Any, path: str, text: str = "done") -> None:
    """Create a file."""
    Path(path).write_text(text)


@default.task
def wait(self: Any, began: str, go: str) -> None:
    """Create one file, then wait until there is another one."""
    Path(began).write_text(f"{os.getpid()}")
    _wait_for([go])


@default.task(time_limit=0.2)
def get_stuck(self: Any, began: str) -> None:
    """Never end the first time, whatever is raised in it."""
    if Path(began).exists():
        return
    Path(began).write_text(f"{os.getpid()}")
    while True:
        try:
            threading.Event().wait(LONGEST)
        except BaseException:  # noqa: BLE001, S112 - it is stuck
            continue


def _record(path, *values):
    with Path(path).open("a") as file:
        file.write(" ".join(map(str, values)) + "\n")


def _wait_for(paths):
    deadline = time.monotonic() + LONGEST
    while not all(Path(path).exists() for path in paths) and time.monotonic() < deadline:
        time.sleep(0.01)


@default.task
def record(self, path, after=()):
    """Add a line to a file, create PATH.written, and wait for other files."""
    _record(path, self.request.id, os.getpid(), self.request.vtrr_timeouts)
    Path(f"{path}.written").touch()
    _wait_for(after)


def _misbehave(how, path, after):
    _wait_for(after)
    # Without /proc, a worker cannot find the programs in other sessions.
    is_detached = how in ("regex", "block") and has_proc()
    programs = [subprocess.Popen(["sleep", "60"], start_new_session=is_detached)]
    _record(path, os.getpid(), programs[0].pid)
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    match how:
        case "segfault":
            ctypes.string_at(0)
        case "kill":  # As the kernel does when memory runs out.
            os.kill(os.getpid(), signal.SIGKILL)
        case "exit":
            os._exit(0)
        case "regex":
            re.match(r"(a+)+$", "a" * 60 + "!")
        case "freeze":
            hold_the_gil()
        case "block":
            with contextlib.chdir("/"):
                programs[0].wait()


@default.task
def crash(self, how, path, after=()):
    """Start a program, write both process ids, and end the process."""
    _misbehave(how, path, after)


@default.task(time_limit=0.5)
def hang(self, how, path, after=()):
    """Start a program, write both process ids, and never return."""
    _misbehave(how, path, after)


@default.task(time_limit=0.5, atomic=True)
def hang_in_transaction(self, after):
    """Never release SQLite's write lock."""
    Path(after).touch()
    time.sleep(LONGEST * 10)


@default.task
def terminate_a_fork(self: Any, path: str) -> None:
    """Write the exit code of a forked process that was terminated."""
    context = multiprocessing.get_context("fork")
    started = context.Event()
    child = context.Process(target=lambda: (started.set(), time.sleep(LONGEST)), daemon=True)
    with warnings.catch_warnings(action="ignore"):  # Forking with threads is deprecated.
        child.start()
    started.wait(LONGEST)
    child.terminate()
    child.join()
    Path(path).write_text(str(child.exitcode))


@default.task
def give_up(self: Any) -> None:
    """Become a dead letter at once."""
    raise Discard("as told")


@default.task
def deliver(self, endpoint, status=503, retry_after=None):
    """Fail with an HTTP status until a file exists. Status 400 never succeeds."""
    if status == 400 or not Path(endpoint).exists():
        if retry_after:
            self.retry(countdown=retry_after)
        raise Discard(f"{status} for /orders/15030")


@default.task
def send_mails(self, path):
    """Loop until the job is stopped, and record both the start and the exception."""
    try:
        _record(path, os.getpid())
        _wait_for([f"{path}.never"])
    except JobStopped:
        _record(path, "stopped")
        raise


@default.task
def query(self, sql):
    """Repeat a query, even after an error."""
    for _ in range(3):
        with (
            contextlib.suppress(Exception),
            connections[default.config.database].cursor() as cursor,
        ):
            cursor.execute(sql)


@undeclared.task
def misspelt(self: Any) -> None:
    """Belong to a queue that is not there."""


def tenants() -> list[str]:
    """What a periodic task asks for."""
    return ["ann", "bob"]
