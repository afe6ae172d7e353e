"""Ways to stop ``vtrr_worker`` that release its running jobs."""

import os
import signal

import pytest

from tests.app import tasks
from tests.management.manage import ROOT, call_worker, start_worker
from tests.management.project import counts, occupy
from vtrr_django.models import Job

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]
slow = pytest.mark.slow


def assert_ready(*, timeouts):
    assert counts("ready", "claimed") == [len(timeouts), 0]
    assert [job.timeouts for job in Job.objects.all()] == timeouts


@pytest.mark.parametrize(("processes", "seconds"), [(1, 0.2), (2, 0)])
def test_the_shutdown_timeout_releases_running_jobs(tmp_path, processes, seconds):
    with call_worker(f"--processes={processes}", f"--shutdown-timeout={seconds}") as worker:
        occupy(worker, tmp_path, *"ab"[:processes])
        worker.terminate()
        assert worker.end().status == 0
    assert_ready(timeouts=[0] * processes)


@slow
def test_the_shutdown_timeout_releases_a_job_that_hangs_in_c(tmp_path):
    tasks.crash.enqueue("regex", str(tmp_path / "pids"), partition_key="acme")
    with start_worker(tmp_path, "--shutdown-timeout=0.5") as worker:
        worker.wait_for_file(tmp_path / "pids")
        worker.terminate()
        assert worker.end().status == 0
    assert_ready(timeouts=[0])


@pytest.mark.parametrize(("number", "timeouts"), [(signal.SIGKILL, 0), (signal.SIGSEGV, 1)])
def test_a_crash_counts_after_sigterm_but_a_kill_does_not(tmp_path, number, timeouts):
    with call_worker("--processes=2", cwd=tmp_path, env={"PYTHONPATH": ROOT}) as worker:
        [pid] = occupy(worker, tmp_path, "a")
        worker.terminate()
        worker.wait_for("is stopping")
        os.kill(pid, number)
        assert worker.end().status == 0
    assert_ready(timeouts=[timeouts])


@pytest.mark.parametrize(
    ("number", "processes", "forks"),
    [
        (signal.SIGHUP, 2, False),
        (signal.SIGUSR1, 1, True),
        pytest.param(signal.SIGUSR2, 1, False, marks=slow),
    ],
)
def test_an_unhandled_signal_releases_running_jobs(tmp_path, number, processes, forks):
    options = (f"--processes={processes}", "--max-memory=100G")
    with call_worker(*options) if forks else start_worker(tmp_path, *options) as worker:
        occupy(worker, tmp_path, *"ab"[:processes])
        worker.signal(number)
        ended = worker.end()
    assert_ready(timeouts=[0] * processes)
    assert ended.status == 128 + number
