from __future__ import annotations

import gc
import math
import random
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress

import pytest

from tests.worker.fakes import (
    BlockedJob,
    FakeTask,
    MemorySource,
    Running,
    burst,
    running,
    wait_until,
)
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.exceptions import SoftTimeLimitExceeded
from vtrr_django.execution.leases import Lease, LeaseTracker
from vtrr_django.execution.time_limits import Guard
from vtrr_django.worker import NoHooks, TaskContext


@contextmanager
def eager_switching() -> Iterator[None]:
    """Switch threads as often as possible, and without callbacks of the garbage collector.

    Hypothesis leaves one behind, in Python: an exception that arrives in it is lost.
    """
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    gc.disable()
    try:
        yield
    finally:
        gc.enable()
        sys.setswitchinterval(before)


@pytest.mark.extended
def test_a_late_exception_leaves_what_the_job_did_alone():
    """Through the whole worker: every job ends somehow, and the worker never by accident."""
    source = MemorySource(prefetch=5)
    rng = random.Random(11)

    def job(context: TaskContext) -> None:
        end = time.monotonic() + rng.uniform(0.0001, 0.0009)
        while time.monotonic() < end:
            pass

    source.task(job, soft_time_limit=0.0005)
    ids = {source.put() for _ in range(600)}
    with eager_switching():
        summary = burst(source, concurrency=3)
    assert {outcome.job_id for outcome in source.outcomes} == ids
    assert summary.jobs == 600
    assert summary.died == summary.lost == 0
    assert summary.succeeded
    assert summary.failed


def test_an_exception_that_comes_while_closing_is_dropped_and_the_guard_closed(source):
    class Late(Guard):
        closings = 0

        def _close(self) -> None:
            self.closings += 1
            if self.closings == 1:
                raise SoftTimeLimitExceeded
            super()._close()

    source.put()
    tracker = LeaseTracker(source, "w", NoHooks())
    for function in (lambda context: None, fail):
        lease = Lease(source.ready[0], tracker, time.monotonic())
        task = FakeTask(function)
        guard = Late(lease, 60.0, 60.0)
        with suppress(ZeroDivisionError):
            guard.call(task, TaskContext(task, lease.job, "w"))
        assert not guard.mark_overdue(), "the job has ended"
        assert not lease.overdue


def test_an_exception_that_leaves_the_guard_locked_does_not_block_the_watchdog(source):
    class Late(Guard):
        interrupted = False

        def _close(self) -> None:
            if not self.interrupted:
                self.interrupted = self._lock.acquire()
                raise SoftTimeLimitExceeded
            super()._close()

    source.put()
    lease = Lease(source.ready[0], LeaseTracker(source, "w", NoHooks()), time.monotonic())
    task, guard = FakeTask(lambda context: None), Late(lease, 60.0, 60.0)
    guard.call(task, TaskContext(task, lease.job, "w"))

    watchdog = threading.Thread(target=guard.fire_soft, args=[time.monotonic()], daemon=True)
    watchdog.start()
    wait_until(lambda: not watchdog.is_alive())


def test_a_soft_limit_that_passes_while_a_job_waits_for_a_lock_leaves_it_unlocked(source):
    lock, guards = threading.Lock(), []

    def job(context: TaskContext) -> None:
        with lock:
            while True:
                time.sleep(0.001)

    def run() -> None:
        guards.append(Guard(lease, 60.0, None))
        with pytest.raises(SoftTimeLimitExceeded):
            guards[0].call(task, TaskContext(task, lease.job, "w"))

    def is_waiting() -> bool:
        frame = sys._current_frames()[thread.ident]
        return frame.f_code is job.__code__ and frame.f_lineno > frame.f_code.co_firstlineno

    def has_ended() -> bool:
        guards[0].fire_soft(time.monotonic())
        return not thread.is_alive()

    source.put()
    lease = Lease(source.ready[0], LeaseTracker(source, "w", NoHooks()), time.monotonic())
    task, thread = FakeTask(job), threading.Thread(target=run, daemon=True)
    with eager_switching(), lock:
        thread.start()
        wait_until(is_waiting)
        guards[0].fire_soft(time.monotonic())
    wait_until(has_ended)
    assert not lock.locked()


def fail(context: TaskContext) -> None:
    raise ZeroDivisionError


def test_a_hard_limit_ends_the_worker_which_asks_to_be_replaced(source, blocked, caplog):
    source.task(blocked, time_limit=0.05)
    stuck_id = source.put()
    replaced = []
    with running([source], replace=lambda: replaced.append(source.kinds_of(stuck_id))) as run:
        summary = run.end()
    assert replaced == [[]]
    assert (summary.stuck, summary.jobs) == (1, 1)
    assert not summary.aborted
    blocked.go.set()
    [record] = [record for record in caplog.records if record.levelname == "ERROR"]
    assert f"task {record.task_name}, tenant {record.partition_key!r}" in record.getMessage()


def test_a_job_beyond_its_hard_limit_is_not_renewed_and_its_late_result_is_dropped(blocked):
    source = MemorySource(lease_seconds=0.03)
    other = BlockedJob()
    source.task(blocked, time_limit=0.05)
    source.task(other, name="other")
    held = source.put(task="other")
    with running([source], concurrency=2) as run:
        wait_until(other.began.is_set)  # no job begins once the other is stuck
        late = source.put()
        wait_until(blocked.began.is_set)
        wait_until(lambda: run.internals.trackers[0].counts()["stuck"])
        before = len(source.renewals)
        wait_until(lambda: len(source.renewals) > before + 5, "renewals of the other job")
        assert {renewal.job_id for renewal in source.renewals[before + 2 :]} == {held}
        blocked.go.set()
        wait_until(lambda: not any(executor.is_stuck for executor in run.internals._executors))
        other.go.set()
        summary = run.end()
    assert source.kinds_of(late) == []
    assert source.refused == []
    assert source.kinds_of(held) == [OutcomeKind.ACK]
    assert (summary.stuck, summary.succeeded, summary.died) == (1, 1, 0)


def test_jobs_that_do_not_end_before_the_replacement_are_released(source, blocked):
    other = BlockedJob()
    source.task(blocked, time_limit=0.05)
    source.task(other, name="other")
    held = source.put(task="other")
    replaced = threading.Event()
    with running([source], concurrency=2, replace=replaced.set, replace_grace=0.05) as run:
        wait_until(other.began.is_set)  # no job begins once the other is stuck
        source.put()
        summary = run.end()
    assert replaced.is_set()
    assert source.kinds_of(held) == [OutcomeKind.RELEASE]
    assert summary.aborted
    other.go.set()


def test_a_worker_that_was_asked_to_stop_is_not_replaced(blocked):
    source, runs = MemorySource(), list[Running]()

    def job(context: TaskContext) -> None:
        runs[0].worker.stop()  # before its limit, however slow this machine is
        blocked(context)

    source.task(job, time_limit=0.1)
    replaced = threading.Event()
    with running([source], replace=replaced.set) as run:
        runs.append(run)
        source.put()
        summary = run.end()
    assert summary.stuck == 1
    assert not replaced.is_set()


def test_stop_after_a_hard_limit_lets_the_others_finish(source, blocked):
    other = BlockedJob()
    source.task(blocked, time_limit=0.05)
    source.task(other, name="other")
    held = source.put(task="other")
    replaced = threading.Event()
    with running([source], concurrency=2, replace=replaced.set, replace_grace=600.0) as run:
        wait_until(other.began.is_set)  # no job begins once the other is stuck
        source.put()
        wait_until(lambda: run.internals._deadline < math.inf)
        run.worker.stop()
        wait_until(lambda: run.internals._deadline == math.inf)
        other.go.set()
        summary = run.end()
    assert source.kinds_of(held) == [OutcomeKind.ACK]
    assert not summary.aborted
    assert not replaced.is_set()
