from __future__ import annotations

import os
import signal
import threading
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from tests import launcher
from tests.worker.fakes import (
    MemorySource,
    burst,
    logged,
    running,
    tune,
    wait_until,
)
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.execution.worker_id import new_worker_id, process_worker_id
from vtrr_django.worker import TaskContext, Worker, WorkerError, WorkerSummary
from vtrr_django.worker.executor import Executor


def test_stop_finishes_the_running_job_with_its_lease_renewed(blocked):
    source = MemorySource(lease_seconds=0.03)
    source.task(blocked)
    first, second = source.put(), source.put()
    with running([source]) as run:
        wait_until(blocked.began.is_set)
        run.worker.stop()
        before = len(source.renewals)
        wait_until(lambda: len(source.renewals) > before + 3)
        assert not run.ended
        blocked.go.set()
        summary = run.end()
    assert source.kinds_of(first) == [OutcomeKind.ACK]
    assert [job.id for job in source.ready] == [second]
    assert summary == WorkerSummary(jobs=1, succeeded=1)


def test_stop_gives_back_what_has_not_started_at_once(blocked, monkeypatch):
    tune(monkeypatch, prefetch_seconds=1000.0)
    source = MemorySource(prefetch=8)
    source.task(lambda context: None, name="short")
    source.task(blocked)
    source.put_many(7, task="short")
    running_id = source.put()
    behind = [source.put(task="short") for _ in range(7)]
    with running([source]) as run:
        wait_until(blocked.began.is_set)
        assert len(source.leased) == 8
        run.worker.stop()
        wait_until(lambda: len(source.leased) == 1)
        assert [job.id for job in source.ready] == behind
        blocked.go.set()
        summary = run.end()
    assert source.kinds_of(running_id) == [OutcomeKind.ACK]
    assert (summary.succeeded, summary.released) == (8, 7)


def test_stop_before_the_run_and_after_it(source):
    source.put()
    worker = Worker([source])
    worker.stop()
    assert worker.run().jobs == 0
    worker.stop()
    assert worker.run().jobs == 0


def test_a_job_may_stop_its_worker(monkeypatch):
    tune(monkeypatch, prefetch_seconds=1000.0)
    source = MemorySource(prefetch=100)
    worker = Worker([source])

    def job(context: TaskContext, stops: bool) -> None:
        if stops:
            worker.stop()

    source.task(job)
    for number in range(100):
        source.put(number == 40)  # in the middle of a batch
    assert worker.run().succeeded == 41
    assert len(source.ready) == 59
    assert not source.leased


def test_stop_during_an_outage_ends_when_the_leases_have_run_out(caplog):
    source = MemorySource(lease_seconds=0.05)

    def job(context: TaskContext) -> None:
        source.down = StoreUnavailable("down")

    source.task(job)
    source.put()
    with running([source]) as run:
        wait_until(lambda: source.failed_calls)
        run.worker.stop()
        run.end()
    assert source.outcomes == []
    assert (1,) in [record.args for record in logged(caplog, "ERROR")], "one outcome was lost"


def test_a_worker_runs_once_at_a_time(source):
    with running([source]) as run:
        wait_until(lambda: source.calls)
        with pytest.raises(WorkerError):
            run.worker.run()


def test_no_thread_is_left_behind(source):
    before = set(threading.enumerate())
    source.put()
    burst(source, concurrency=3)
    wait_until(lambda: set(threading.enumerate()) <= before)


def test_signal_handlers_require_the_main_thread():
    with ThreadPoolExecutor(1) as pool, pytest.raises(WorkerError):
        pool.submit(Worker([MemorySource()]).install_signal_handlers).result()


def test_a_forked_process_has_its_own_worker_id(monkeypatch):
    assert f":{os.getpid()}:" in process_worker_id() == process_worker_id()
    monkeypatch.setattr(os, "getpid", lambda: 7)
    assert ":7:" in process_worker_id() == process_worker_id()


def test_the_default_worker_id(monkeypatch):
    assert str(os.getpid()) in new_worker_id()
    assert new_worker_id() != new_worker_id()
    monkeypatch.setattr("socket.gethostname", lambda: "h" * 300)
    assert len(new_worker_id()) == 255


# -- real processes --------------------------------------------------------------------


@pytest.fixture
def go(tmp_path):
    """The file that lets the long job finish."""
    return tmp_path / "go"


@pytest.fixture
def process(go):
    return partial(launcher.start, "-m", "tests.worker.signalled", env={"VTRR_TEST_GO": go})


@pytest.mark.parametrize(
    ("number", "status", "job"), [(signal.SIGTERM, 143, "deaf"), (signal.SIGINT, 130, "adeaf")]
)
def test_the_second_signal_releases_and_ends_the_process(process, number, status, job):
    with process(job) as worker:
        worker.wait_for(f"began {job}")
        worker.signal(number)
        worker.wait_for("stops")  # two signals that wait at once are one
        worker.signal(number)
        assert worker.end().status == status
        assert worker.out.splitlines()[-1] == f"release {job}"


def test_ctrl_c_without_handlers_ends_like_stop(process, go):
    with process("long", "unhandled") as worker:
        worker.wait_for("began long")
        worker.signal(signal.SIGINT)
        worker.wait_for("stops")
        go.touch()
        assert worker.end().status in {-signal.SIGINT, 130, 1}
        assert worker.out.splitlines()[-1] == "ack long"
        assert "KeyboardInterrupt" in worker.err


def test_ctrl_c_while_a_thread_starts_starts_it_no_second_time(monkeypatch):
    started: list[Executor] = []
    start = Executor.start

    def interrupted(self: Executor) -> None:
        started.append(self)
        if len(started) == 1:
            threading.Timer(0.05, start, [self]).start()  # the system takes its time
            raise KeyboardInterrupt
        start(self)

    monkeypatch.setattr(Executor, "start", interrupted)
    with pytest.raises(KeyboardInterrupt):
        Worker([MemorySource()], concurrency=2).run()
    assert len(started) == len(set(started)) == 2


@pytest.mark.extended
def test_a_stuck_process_replaces_itself(process):
    with process("stuck") as worker:
        worker.wait_for("began stuck")
        worker.wait_for("ack quick")
        assert "replaced" in worker.out
        pids = {
            line.split()[1]
            for line in worker.out.splitlines()
            if line.startswith(("pid", "replaced"))
        }
        assert len(pids) == 1, "exec keeps the pid"
        assert not any(
            line.endswith("stuck") for line in worker.out.splitlines() if "began" not in line
        )
        worker.signal(signal.SIGTERM)
        assert worker.end().status == 0


@pytest.mark.parametrize("job", ["stuck", "astuck"])
def test_a_process_exits_although_a_stuck_job_is_still_running(process, job):
    with process(job, "unreplaced") as worker:
        worker.wait_for(f"began {job}")
        worker.wait_for("summary 1 False")
        assert worker.end().status == 0
