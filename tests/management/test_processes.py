"""``vtrr_worker --processes``."""

import math
import os
import signal
from pathlib import Path
from unittest.mock import Mock

import pytest
from django.core.management import CommandError

from tests.app import tasks
from tests.management.manage import call, manage, run
from tests.management.output import numbers
from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.models import CompletedJob, Job
from vtrr_django.worker import Worker, WorkerError, pool
from vtrr_django.worker.heartbeat_file import HeartbeatFile

pytestmark = pytest.mark.usefixtures("transactional_db")

WORKER = ("vtrr_worker", "--processes=2")


def occupy(worker, folder, *names):
    """Run a job for each name until ``folder / "go"`` exists. Return their process ids."""
    for name in names:
        tasks.wait.enqueue(str(folder / name), str(folder / "go"), partition_key="acme")
    return [int(worker.wait_for_file(folder / name)) for name in names]


def is_running(pid):
    try:
        os.kill(pid, 0)
        # An orphan stays a zombie in a container whose first process doesn't collect it.
        stat = Path(f"/proc/{pid}/stat")
        return not stat.exists() or ") Z " not in stat.read_text()
    except (ProcessLookupError, FileNotFoundError):
        return False


def counts(*names):
    stats = get_queue().stats()
    return [stats[name] for name in names]


def test_a_signal_to_the_whole_group_lets_every_job_finish(tmp_path):
    heartbeat = tmp_path / "beat"
    with manage(tmp_path, *WORKER, "--worker-id=w", f"--heartbeat-file={heartbeat}") as worker:
        pids = occupy(worker, tmp_path, "a", "b")
        assert len({worker.pid, *pids}) == 3
        assert sorted(Job.objects.values_list("claimed_by", flat=True)) == ["w.1", "w.2"]
        assert heartbeat.read_text().split()[1] == "w"
        os.killpg(worker.pid, signal.SIGINT)  # As Ctrl-C does. The parent also forwards it.
        until(lambda: worker.err.count("is stopping") == 2, "both workers to stop")
        (tmp_path / "go").touch()
        ended = worker.end()
    assert (ended.status, numbers(ended.out)) == (0, [2, 2]), ended.err
    assert not any(map(is_running, pids))
    assert not list(tmp_path.glob("beat*"))


@pytest.mark.parametrize("last", [signal.SIGTERM, signal.SIGKILL])
def test_a_second_signal_or_the_parents_death_releases_the_jobs(tmp_path, last):
    with manage(tmp_path, *WORKER) as worker:
        pids = occupy(worker, tmp_path, "a", "b")
        worker.signal(signal.SIGTERM)
        until(lambda: worker.err.count("is stopping") == 2, "both workers to stop")
        worker.signal(last)
        assert worker.end().status == (-last if last == signal.SIGKILL else 128 + last)
        until(lambda: not any(map(is_running, pids)), "the children to exit")
    assert counts("ready", "claimed") == [2, 0]


def test_a_killed_process_is_replaced(tmp_path):
    with manage(tmp_path, *WORKER) as worker:
        killed, survivor = occupy(worker, tmp_path, "a", "b")
        os.kill(killed, signal.SIGKILL)
        [new] = occupy(worker, tmp_path, "c")
        assert new not in (killed, survivor)
        assert f"process {killed} was killed by signal 9" in worker.err


def test_a_process_with_a_stuck_job_is_replaced(tmp_path):
    tasks.get_stuck.enqueue(str(tmp_path / "began"), partition_key="acme")
    with manage(tmp_path, *WORKER) as worker:
        stuck = int(worker.wait_for_file(tmp_path / "began"))
        until(lambda: not is_running(stuck), "the process to exit")
        assert len(set(occupy(worker, tmp_path, "a", "b"))) == 2


@pytest.mark.parametrize("processes", [1, 2])
def test_a_job_can_terminate_a_process_that_it_forked(tmp_path, processes):
    tasks.terminate_a_fork.enqueue(str(tmp_path / "code"), partition_key="acme")
    ended = run(tmp_path, "vtrr_worker", "--burst", f"--processes={processes}")
    assert (tmp_path / "code").read_text() == str(-signal.SIGTERM), ended.err


def test_a_process_stops_even_if_its_signal_handler_does_not_run(monkeypatch):
    worker = Mock()
    made = pool.ProcessPool([worker])
    made._forward(signal.SIGINT)
    monkeypatch.setattr(os, "getppid", iter([os.getpid(), 1]).__next__)
    monkeypatch.setattr(pool, "CHECK_INTERVAL", 0)
    made._watch_parent(worker)
    assert [one[0] for one in worker.mock_calls] == ["stop", "abort"]  # The parent dies last.


def write(folder, count):
    items = [{"args": [str(folder / f"file{number}")]} for number in range(count)]
    tasks.write.queue("acme", items)


def test_a_burst_reports_the_jobs_of_all_processes(tmp_path):
    write(tmp_path, 30)
    ended = run(tmp_path, *WORKER, "--burst")
    assert (ended.status, numbers(ended.out)) == (0, [30, 30]), ended.err


def test_max_jobs_replaces_each_process(tmp_path):
    write(tmp_path, 3)
    with manage(tmp_path, *WORKER, "--max-jobs=1"):
        until(lambda: counts("completed") == [3], "all jobs to run")
    assert CompletedJob.objects.values("worker_id").distinct().count() == 3


def test_the_heartbeat_stops_with_that_of_any_process(tmp_path):
    own = tmp_path / "beat.1"
    own.touch()
    made = pool.ProcessPool(
        [Worker([get_queue()], heartbeat_file=own)], HeartbeatFile(tmp_path / "beat", "w")
    )
    [child] = made._children
    child.process, child.started_at = pool.multiprocessing.current_process(), -math.inf
    assert made._heartbeat_problem() == ""
    os.utime(own, (0, 0))
    assert str(os.getpid()) in made._heartbeat_problem()


def test_a_burst_gives_up_if_no_process_can_start(monkeypatch, caplog):
    def fork():
        raise BlockingIOError("Resource temporarily unavailable")

    monkeypatch.setattr(os, "fork", fork)
    monkeypatch.setattr(pool, "MIN_RESTART_INTERVAL", 0)
    monkeypatch.setattr(pool, "CHECK_INTERVAL", 0.001)
    made = pool.ProcessPool([Worker([get_queue()], burst=True)])
    with pytest.raises(WorkerError, match="crashed 5 times"):
        made.run()
    assert caplog.text.count("temporarily unavailable") == 5
    assert "crashed" in made._heartbeat_problem()


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["--processes=0"], "--processes"),
        (["--processes=2", "--reload"], "--reload"),
        (["--processes=2", "--concurrency=0"], "concurrency"),
        (["--processes=2", "--heartbeat-file=/missing/folder/beat"], "heartbeat"),
    ],
)
def test_invalid_options_fail_before_any_process_starts(arguments, named):
    with pytest.raises(CommandError, match=named):
        call("vtrr_worker", *arguments, "--skip-checks")
