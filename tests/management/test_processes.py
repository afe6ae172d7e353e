"""``vtrr_worker --processes``."""

import math
import os
import signal
from unittest.mock import Mock

import pytest
from django.core.management import CommandError

from tests.app import tasks
from tests.management.manage import call, call_worker, is_running, run_burst, start_worker
from tests.management.output import numbers
from tests.management.project import counts, install, occupy
from tests.races.waiting import until
from vtrr_django.models import CompletedJob, Job
from vtrr_django.worker import WorkerError, parent
from vtrr_django.worker import seats as places

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]


def test_a_signal_to_every_process_lets_every_job_finish(tmp_path):
    heartbeat = tmp_path / "beat"
    options = ("--processes=2", "--worker-id=w", f"--heartbeat-file={heartbeat}")
    with start_worker(tmp_path, *options) as worker:
        pids = occupy(worker, tmp_path, "a", "b")
        assert len({worker.pid, *pids}) == 3
        assert sorted(Job.objects.values_list("claimed_by", flat=True)) == ["w.1", "w.2"]
        assert heartbeat.read_text().split()[1] == "w"
        for pid in (worker.pid, *pids):  # As systemd does. The parent also forwards it.
            os.kill(pid, signal.SIGTERM)
        until(lambda: worker.err.count("is stopping") == 2, "both workers to stop")
        (tmp_path / "go").touch()
        ended = worker.end()
    assert (ended.status, numbers(ended.out)) == (0, [2, 2]), ended.err
    assert not any(map(is_running, pids))
    assert not list(tmp_path.glob("beat*"))


@pytest.mark.parametrize("last", [signal.SIGTERM, signal.SIGKILL])
def test_a_second_signal_or_the_parents_death_releases_the_jobs(tmp_path, last):
    with call_worker("--processes=2") as worker:
        pids = occupy(worker, tmp_path, "a", "b")
        worker.signal(signal.SIGTERM)
        until(lambda: worker.err.count("is stopping") == 2, "both workers to stop")
        worker.signal(last)
        assert worker.end().status == (-last if last == signal.SIGKILL else 128 + last)
        until(lambda: not any(map(is_running, pids)), "the children to exit")
    assert counts("ready", "claimed") == [2, 0]


def test_a_fork_exits_if_its_parent_is_killed_before_sending_the_assignment(tmp_path):
    app = """
        import os, pathlib, signal

        def record():
            pathlib.Path(os.environ["FOLDER"], "child").write_text(str(os.getpid()))

        os.register_at_fork(
            after_in_child=record, after_in_parent=lambda: os.kill(os.getpid(), signal.SIGKILL)
        )
    """
    with call_worker("--processes=2", env=install(tmp_path, tasks=app)) as worker:
        assert worker.end().status == -signal.SIGKILL
    path = tmp_path / "child"
    child = int(until(lambda: path.exists() and path.read_text(), "the child's id"))
    try:
        until(lambda: not is_running(child), "the child to exit", 30)
    finally:
        if is_running(child):
            os.kill(child, signal.SIGKILL)


def test_a_process_leases_nothing_after_its_parents_death(tmp_path):
    app = """
        import os, pathlib, time
        from vtrr_django.worker import child

        def search_slowly(pid):  # As on a machine that has many processes.
            time.sleep(1)  # A lease that began before the parent's death must end first.
            pathlib.Path(os.environ["FOLDER"], "orphan").write_text(str(pid))
            time.sleep(2)

        child.kill_descendants = search_slowly
    """
    with start_worker(tmp_path, "--poll-interval=0.01", env=install(tmp_path, tasks=app)) as worker:
        tasks.write.enqueue(str(tmp_path / "written"), partition_key="acme")
        until(lambda: counts("completed") == [1], "the first job to run")
        worker.signal(signal.SIGKILL)
        path = tmp_path / "orphan"
        orphan = int(until(lambda: path.exists() and path.read_text(), "the child to notice"))
        tasks.wait.enqueue(str(tmp_path / "started"), str(tmp_path / "go"), partition_key="acme")
        until(lambda: not is_running(orphan), "the child to exit")
    assert counts("ready", "claimed") == [1, 0]


def test_a_job_can_terminate_a_process_that_it_forked(tmp_path):
    tasks.terminate_a_fork.enqueue(str(tmp_path / "code"), partition_key="acme")
    with call_worker("--burst", "--processes=2") as worker:
        ended = worker.end()
    assert (tmp_path / "code").read_text() == str(-signal.SIGTERM), ended.err


def test_max_jobs_replaces_each_process(tmp_path):
    tasks.write.queue("acme", [{"args": [str(tmp_path / "written")]}] * 3)
    with call_worker("--processes=2", "--max-jobs=1"):
        until(lambda: counts("completed") == [3], "all jobs to run")
    assert CompletedJob.objects.values("worker_id").distinct().count() == 3


def test_the_heartbeat_stops_with_that_of_any_process(tmp_path):
    own = tmp_path / "beat.1"
    own.touch()
    options = parent.ParentOptions(processes=2, heartbeat_file=str(tmp_path / "beat"))
    made = parent.Parent(options, Mock())
    made._seats[0].process, made._seats[0].started_at = Mock(pid=123), -math.inf
    assert made._heartbeat_problem() == ""
    os.utime(own, (0, 0))
    assert "123" in made._heartbeat_problem()


def test_a_burst_gives_up_if_no_process_can_start(monkeypatch, caplog):
    monkeypatch.setattr(os, "fork", Mock(side_effect=BlockingIOError("temporarily unavailable")))
    monkeypatch.setattr(places, "MIN_RESTART_INTERVAL", 0)
    monkeypatch.setattr(parent, "CHECK_INTERVAL", 0.001)
    made = parent.Parent(parent.ParentOptions(burst=True), Mock())
    with pytest.raises(WorkerError, match="crashed 5 times"):
        made.run()
    assert caplog.text.count("temporarily unavailable") == 5
    assert "crashed" in made._heartbeat_problem()


@pytest.mark.parametrize(
    ("arguments", "named"),
    [
        (["--processes=0"], "--processes"),
        (["--processes=2", "--reload"], "--reload"),
        (["--max-memory=1G", "--reload"], "--reload"),
        (["--shutdown-timeout=-1"], "--shutdown-timeout must"),
        (["--shutdown-timeout=nan"], "--shutdown-timeout"),
        (["--shutdown-timeout=5", "--reload"], "--reload"),
        (["--single-process", "--processes=2"], "--single-process cannot"),
        (["--start-method=spawn"], "command line"),
        (["--max-memory=0"], "512M"),
        (["--max-memory=lots"], "512M"),
        (["--max-memory=1,500"], "--max-memory"),
        (["--processes=2", "--concurrency=0"], "concurrency"),
        (["--processes=2", "--heartbeat-file=/missing/folder/beat"], "heartbeat"),
    ],
)
def test_invalid_options_fail_before_any_process_starts(arguments, named):
    with pytest.raises(CommandError, match=named):
        call("vtrr_worker", *arguments, "--skip-checks")


@pytest.mark.parametrize(("size", "warnings"), [("536870912", 1), ("2000000k", 0)])
def test_max_memory_in_bytes_is_reported_once(tmp_path, size, warnings):
    ended = run_burst(tmp_path, f"--max-memory={size}")
    assert ended.status == 0
    assert ended.err.count("If you meant bytes, write 512M.") == warnings
