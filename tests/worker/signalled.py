"""A worker process for ``test_shutdown`` that prints what happens.

Its arguments are the jobs to run: ``quick``, ``long`` (until the file ``VTRR_TEST_GO`` exists),
``deaf`` (never ends), ``stuck`` (the same with a hard limit), and the coroutines ``adeaf`` and
``astuck``. With ``unreplaced``, the worker exits instead of replacing its process.
"""

from __future__ import annotations

import asyncio
import functools
import os
import signal
import sys
import threading
from contextlib import nullcontext
from pathlib import Path

from tests.worker.fakes import MemorySource, wait_until
from vtrr_django.execution import coroutines
from vtrr_django.worker import NoHooks, TaskContext, Worker, replace_process


def say(*words: object) -> None:
    os.write(1, (" ".join(map(str, words)) + "\n").encode())


class Talking(MemorySource):
    def exchange(self, request):
        for outcome in request.outcomes:
            say(outcome.kind.value, outcome.job_id)
        return super().exchange(request)


def long(context: TaskContext) -> None:
    say("began", context.job.id)
    wait_until(Path(os.environ["VTRR_TEST_GO"]).exists)


def deaf(context: TaskContext) -> None:
    say("began", context.job.id)
    while True:
        try:
            threading.Event().wait(120)
        except BaseException:  # noqa: BLE001 - nothing ends it
            say("ignored")


async def adeaf(context: TaskContext) -> None:
    say("began", context.job.id)
    while True:
        try:
            await asyncio.sleep(120)
        except BaseException:  # noqa: BLE001 - nothing ends it
            say("ignored")


class ReportStopping(NoHooks):
    """The idle job thread exits as soon as the worker begins to stop."""

    first = threading.Lock()

    def thread_exit(self) -> None:
        if self.first.acquire(blocking=False):
            say("stops")


def main() -> None:
    source = Talking()
    source.task(lambda context: say("ran", context.job.id), name="quick")
    source.task(long, name="long")
    source.task(deaf, name="deaf")
    source.task(deaf, name="stuck", time_limit=0.05)
    coroutine = functools.partial(coroutines.run_in, nullcontext(), adeaf)
    source.task(coroutine, name="adeaf")
    source.task(coroutine, name="astuck", time_limit=0.05)
    options = set(sys.argv[1:])
    if "VTRR_TEST_GENERATION" in os.environ:
        say("replaced", os.getpid())
        options = {"quick"}
    os.environ["VTRR_TEST_GENERATION"] = "2"
    for name in ("quick", "long", "deaf", "stuck", "adeaf", "astuck"):
        if name in options:
            source.put(task=name, id=name)
    say("pid", os.getpid())
    replace = None if "unreplaced" in options else replace_process
    worker = Worker(
        [source], concurrency=2, poll_interval=0.01, replace=replace, hooks=ReportStopping()
    )
    if "unhandled" in options:
        # A process that a shell started in the background inherits SIGINT ignored.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    else:
        worker.install_signal_handlers()
    summary = worker.run()
    say("summary", summary.jobs, summary.aborted)


if __name__ == "__main__":
    main()
