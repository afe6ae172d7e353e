"""Jobs that are coroutines: their limits, and that none goes on by itself."""

from __future__ import annotations

import asyncio
import functools
import random
import signal
import threading
import time
from collections.abc import Callable, Coroutine
from contextlib import nullcontext, suppress
from types import FrameType
from typing import Any

import pytest
from asgiref.sync import async_to_sync, sync_to_async

from tests.clock import Clock
from tests.execution.test_time_limits import eager_switching
from tests.worker.fakes import (
    FakeTask,
    MemorySource,
    burst,
    running,
    tune,
    wait_until,
)
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.exceptions import SoftTimeLimitExceeded
from vtrr_django.execution import coroutines
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.time_limits import Watchdog
from vtrr_django.worker import NoHooks, TaskContext
from vtrr_django.worker.supervisor import Supervisor

Job = Callable[[TaskContext], Coroutine[Any, Any, object]]


def declare(source: MemorySource, job: Job, **options: Any) -> None:
    source.task(functools.partial(coroutines.run_in, nullcontext(), job), **options)


async def for_ever() -> None:
    await asyncio.Event().wait()


@pytest.fixture
def overrun(monkeypatch):
    """A coroutine that takes a second and then hangs. No time limit passes before it starts."""
    clock = Clock()
    tune(monkeypatch, limit_clock=clock)

    async def hang():
        clock.now += 1
        await for_ever()

    return hang


def test_a_soft_limit_cancels_the_coroutine_which_is_then_retried(source, overrun):
    seen: list[object] = []

    async def job(context: TaskContext) -> None:
        try:
            await overrun()
        except asyncio.CancelledError as error:
            seen.append(error)
            raise
        finally:
            seen.append(await sync_to_async(threading.current_thread)())

    source.job_started = lambda *args: seen.append(threading.current_thread())
    declare(source, job, soft_time_limit=0.02, retry_delay=9.0)
    source.put()
    assert burst(source).retried == 1
    [outcome] = source.outcomes
    assert (outcome.kind, outcome.delay) == (OutcomeKind.RETRY, 9.0)
    assert outcome.error_class == "vtrr_django.exceptions.SoftTimeLimitExceeded"
    assert "0.02" in outcome.reason
    assert "in job" in outcome.traceback
    job_thread, error, thread = seen
    assert isinstance(error, asyncio.CancelledError)
    assert thread is job_thread, "the worker manages this thread's connections"


@pytest.mark.parametrize("blocks_its_loop", [False, True])
def test_a_coroutine_that_ignores_its_soft_limit_is_stuck_at_its_hard_one(
    source, overrun, blocks_its_loop
):
    go, replaced = threading.Event(), threading.Event()

    async def job(context: TaskContext) -> None:
        with suppress(asyncio.CancelledError):
            await overrun()
        second = asyncio.create_task(overrun())
        await asyncio.sleep(0)
        if blocks_its_loop:
            go.wait(60)
        await asyncio.to_thread(go.wait, 60)
        second.cancel()

    declare(source, job, soft_time_limit=0.02, time_limit=1.02)
    source.put()
    with running([source], replace=replaced.set) as run:
        summary = run.end()
        go.set()
    assert replaced.is_set()
    assert source.outcomes == []
    assert (summary.stuck, summary.jobs) == (1, 1)


def test_a_worker_restarts_if_it_sees_a_stuck_job_before_its_notice(source, overrun, monkeypatch):
    go, replaced, supervise = threading.Event(), threading.Event(), Supervisor._supervise

    def supervise_late(supervisor):
        wait_until(lambda: not supervisor._unfinished_executors())
        supervise(supervisor)

    async def job(context: TaskContext) -> None:
        with suppress(asyncio.CancelledError):
            await overrun()
        second = asyncio.create_task(overrun())
        await asyncio.to_thread(go.wait, 60)
        second.cancel()

    monkeypatch.setattr(Supervisor, "_supervise", supervise_late)
    declare(source, job, soft_time_limit=0.02, time_limit=1.02)
    source.put()
    with running([source], replace=replaced.set) as run:
        run.end()
        go.set()
    assert replaced.is_set()


@pytest.fixture
def call(source):
    """A function that runs a job in this thread, under a watchdog."""
    tracker = LeaseTracker(source, "w", NoHooks())
    source.put()
    watchdog = Watchdog(lambda lease: None, NoHooks(), "w")
    watchdog.start()

    def call(job, **limits):
        task, lease = FakeTask(job, **limits), Lease(source.ready[0], tracker, time.monotonic())
        watchdog.call(lease, task, TaskContext(task, lease.job, "w"))

    yield call
    watchdog.stop()
    watchdog.join()


# It may come in a callback of the garbage that a run leaves behind; there it is lost.
@pytest.mark.extended
@pytest.mark.filterwarnings("ignore::pytest.PytestUnraisableExceptionWarning")
def test_no_coroutine_goes_on_and_no_exception_reaches_the_worker(call):
    """They end about when their soft limits pass, and some begin only then."""
    rng = random.Random(7)
    interrupted = completed = 0
    active: list[int] = []

    async def work(number: int, until: float) -> None:
        active.append(number)
        try:
            while time.monotonic() < until:  # noqa: ASYNC110 - it is to be interrupted anywhere
                await asyncio.sleep(0)
        finally:
            active.remove(number)

    with eager_switching():
        for number in range(200):
            limit = rng.uniform(0.0001, 0.003)

            def job(context: TaskContext, number: int = number, limit: float = limit) -> None:
                began = time.monotonic()
                while time.monotonic() < began + rng.uniform(0, limit):
                    pass
                coroutines.run_in(nullcontext(), work, number, began + limit + rng.gauss(0, 0.001))

            try:
                call(job, soft_time_limit=limit)
                completed += 1
            except SoftTimeLimitExceeded:
                interrupted += 1
            assert active == []
            for _ in range(200):
                len("worker")
    assert coroutines.depth() == 0
    assert interrupted
    assert completed


def test_an_interruption_that_comes_before_there_is_a_loop_is_not_lost():
    led = coroutines._Coroutine()
    led.interrupt(SoftTimeLimitExceeded)
    with pytest.raises(SoftTimeLimitExceeded):
        async_to_sync(led.run)(for_ever, (), {})
    led.interrupt(SoftTimeLimitExceeded)  # and one that comes after it does nothing


def test_an_interruption_that_comes_too_early_for_a_coroutine_that_never_waits_does_nothing():
    async def quick() -> int:
        return 7

    led = coroutines._Coroutine()
    led.interrupt(SoftTimeLimitExceeded)
    assert async_to_sync(led.run)(quick, (), {}) == 7


def test_a_coroutine_within_another_is_interrupted_alone(call):
    """As where a job enqueues one that runs eagerly: the limits of each are its own."""
    told: list[str] = []

    def inner() -> None:
        with pytest.raises(SoftTimeLimitExceeded):
            call(lambda context: coroutines.run_in(nullcontext(), for_ever), soft_time_limit=0.02)
        told.append("inner")

    async def outer() -> None:
        await sync_to_async(inner)()
        told.append("outer")

    call(lambda context: coroutines.run_in(nullcontext(), outer), soft_time_limit=60.0)
    assert told == ["inner", "outer"]


def test_a_coroutine_whose_thread_is_called_away_is_cancelled():
    """As by a handler of signals that raises, in the main thread of a process."""
    ended = threading.Event()

    class Away(BaseException):
        pass

    def handler(number: int, frame: FrameType | None) -> None:
        raise Away

    async def job() -> None:
        try:
            signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR2)
            await for_ever()
        finally:
            ended.set()

    before = signal.signal(signal.SIGUSR2, handler)
    try:
        with pytest.raises(Away):
            coroutines.run_in(nullcontext(), job)
    finally:
        signal.signal(signal.SIGUSR2, before)
    wait_until(ended.is_set, "the coroutine to end")
    assert coroutines.depth() == 0
