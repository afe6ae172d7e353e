"""Processes that reach ``--max-memory`` or ``--max-jobs`` while a long job is running."""

import pytest

from tests.app import tasks
from tests.management.manage import call_worker, is_running, start_worker
from tests.management.project import counts, enqueue, install, occupy
from tests.ports import claim_port
from tests.races.waiting import until
from vtrr_django.models import CompletedJob, Job

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]

AFTER_EACH_JOB = ("--max-memory=1M", "--concurrency=2", "--poll-interval=0.05")


def exceed_memory(worker, folder, name):
    """Start a long job, and make its process reach the limit. Return the process id."""
    tasks.wait.enqueue(str(folder / name), str(folder / f"end-{name}"), partition_key="acme")
    pid = int(worker.wait_for_file(folder / name))
    tasks.write.enqueue(str(folder / "short"), partition_key="globex")
    worker.wait_for(f"process {pid} uses")
    return pid


def test_a_limited_number_of_processes_finish_their_jobs_beside_a_replacement(tmp_path):
    with call_worker(*AFTER_EACH_JOB, "--shutdown-timeout=0") as worker:
        pids = [exceed_memory(worker, tmp_path, name) for name in "abc"]
        assert all(map(is_running, pids))
        worker.wait_for(f"{pids[2]} cannot be replaced yet")
        assert worker.err.count(" started ") == 3
        assert not Job.objects.exclude(stopping_token=None)  # Running out of memory would count.
        (tmp_path / "end-a").touch()
        occupy(worker, tmp_path, "d")
        assert list(map(is_running, pids)) == [False, True, True]
        worker.terminate()
        assert worker.end().status == 0
    assert counts("ready", "claimed", "completed") == [3, 0, 4]
    assert {job.timeouts for job in Job.objects.all()} == {0}


def test_max_jobs_does_not_leave_threads_idle(tmp_path):
    with call_worker("--processes=2", "--concurrency=2", "--max-jobs=1") as worker:
        assert len(set(occupy(worker, tmp_path, "a", "b", "c"))) == 3
        assert counts("claimed") == [3]


def test_a_burst_keeps_its_heartbeat_and_runs_later_jobs_if_the_replacement_ends_first(tmp_path):
    task = """
        from vtrr_django.worker import heartbeat_file

        heartbeat_file.WRITE_INTERVAL = 0.1
        leaked = []

        @get_queue().task
        def leak(self):
            leaked.append(b"x" * 300_000_000)
    """
    began, go, beat = tmp_path / "began", tmp_path / "go", tmp_path / "beat"
    tasks.wait.enqueue(str(began), str(go), partition_key="acme")
    options = ("--max-memory=0.25 GB", "--concurrency=2", "--burst", f"--heartbeat-file={beat}")
    with call_worker(*options, env=install(tmp_path, tasks=task)) as worker:
        pid = worker.wait_for_file(began)
        enqueue("leak")
        worker.wait_for("stopped after 0 jobs")
        until(lambda: f":{pid}:" in beat.read_text(), "the old process's heartbeat")
        tasks.write.enqueue(str(tmp_path / "later"), partition_key="acme")
        go.touch()
        assert worker.end().status == 0
    assert [job.timeouts for job in CompletedJob.objects.all()] == [0, 0, 0]


@pytest.mark.slow
def test_a_replacement_waits_for_a_port_that_the_only_process_has_bound(tmp_path):
    bind = f"import socket; socket.create_server(('127.0.0.1', {claim_port()})).detach()"
    with start_worker(tmp_path, *AFTER_EACH_JOB, env=install(tmp_path, models=bind)) as worker:
        exceed_memory(worker, tmp_path, "a")
        worker.wait_for("--start-method=fork")
        (tmp_path / "end-a").touch()
        occupy(worker, tmp_path, "b")
    assert counts("completed") == [2]
