"""``vtrr_worker`` in production: the project's threads, PID 1, signals and memory."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests import launcher, services
from tests.app import tasks
from tests.management.manage import (
    ROOT,
    call_worker,
    environment,
    is_running,
    run_burst,
    start_worker,
)
from tests.management.output import numbers
from tests.management.project import enqueue, install
from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.models import CompletedJob, FailedJob

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]
slow = pytest.mark.slow


def test_jobs_have_the_projects_logging_and_start_method(tmp_path):
    logs = """
        import atexit, logging.handlers, os, queue
        logger, records = logging.getLogger("own"), queue.Queue()
        file = logging.FileHandler(os.environ["FOLDER"] + "/log")
        listener = logging.handlers.QueueListener(records, file)
        listener.start()
        atexit.register(listener.stop)
        logger.addHandler(logging.handlers.QueueHandler(records))
        logger.addHandler(logging.handlers.MemoryHandler(100, target=file))
    """
    task = """
        import logging, multiprocessing

        @get_queue().task
        def log(self):
            logging.getLogger("own").warning(multiprocessing.get_start_method(allow_none=True))
    """
    env = install(tmp_path, __init__=logs, tasks=task)
    enqueue("log", 3)
    ended = run_burst(tmp_path, "--processes=2", env=env)
    assert (ended.status, numbers(ended.out)) == (0, [3, 3]), ended.err
    assert (tmp_path / "log").read_text().split() == ["None"] * 6, ended.err


LOAD_SLOWLY = """
    import os, pathlib, time
    pathlib.Path(os.environ["FOLDER"], "loading").write_text(str(os.getpid()))
    time.sleep(600)
"""


@pytest.mark.parametrize("module", ["models", pytest.param("tasks", marks=slow)])
def test_ctrl_c_while_the_project_loads(tmp_path, module):
    with start_worker(tmp_path, env=install(tmp_path, **{module: LOAD_SLOWLY})) as worker:
        loading = int(worker.wait_for_file(tmp_path / "loading"))
        os.killpg(worker.pid, signal.SIGINT)
        ended = worker.end()
    assert (ended.status, ended.err) == (0, "")
    assert not is_running(loading)


@pytest.fixture
def as_pid_1():
    """Start the worker in a PID namespace. Return the process outside it, and PID 1's pid there."""
    services.need_proc()
    unshare = [shutil.which("unshare") or "false", "--pid", "--mount-proc", "--kill-child"]
    if subprocess.run([*unshare, "true"], capture_output=True, check=False).returncode:
        pytest.skip("This user cannot create a PID namespace.")
    started = []

    def start(env):
        command = [*unshare, sys.executable, "manage.py", "vtrr_worker"]
        outer = launcher.start(os.execv, command[0], command, env=environment(env=env))
        started.append(outer)
        [pid] = until(lambda: children(outer.pid), "PID 1")
        return outer, pid

    yield start
    for process in started:
        process.kill()


def children(pid):
    found = []
    for stat in Path("/proc").glob("[0-9]*/stat"):
        try:
            if int(stat.read_text().rpartition(")")[2].split()[1]) == pid:
                found.append(int(stat.parent.name))
        except (FileNotFoundError, ProcessLookupError):
            continue
    return found


@slow
@pytest.mark.parametrize("module", ["models", "tasks"])
def test_pid_1_stops_while_the_project_loads(tmp_path, as_pid_1, module):
    outer, pid = as_pid_1(install(tmp_path, **{module: LOAD_SLOWLY}))
    outer.wait_for_file(tmp_path / "loading")
    os.kill(pid, signal.SIGTERM)
    assert outer.end().status == 0


@slow
def test_pid_1_reaps_orphans(tmp_path, as_pid_1):
    task = """
        import subprocess

        @get_queue().task
        def leave_orphan(self):
            subprocess.run("sleep 600 &", shell=True)
    """
    enqueue("leave_orphan")
    _, pid = as_pid_1(install(tmp_path, tasks=task))
    until(CompletedJob.objects.exists, "the job")
    [orphan] = until(
        lambda: [
            one for one in children(pid) if Path(f"/proc/{one}/comm").read_text() == "sleep\n"
        ],
        "the orphan",
    )
    os.kill(orphan, signal.SIGKILL)
    until(lambda: orphan not in children(pid), "the zombie to be reaped", 30)


@slow
def test_the_projects_own_signal_handlers_run_and_other_signals_end_the_worker(tmp_path):
    handler = """
        import os, pathlib, signal
        path = pathlib.Path(os.environ["FOLDER"], "handled")
        signal.signal(signal.SIGUSR1, lambda *_: path.write_text("yes"))
    """
    with start_worker(tmp_path, env=install(tmp_path, tasks=handler)) as worker:
        worker.wait_for("started")
        worker.signal(signal.SIGUSR1)
        worker.wait_for_file(tmp_path / "handled")
        worker.signal(signal.SIGHUP)
        assert worker.end().status == 128 + signal.SIGHUP


@slow
@pytest.mark.parametrize("processes", [1, 2])
def test_killing_the_command_ends_a_job_that_hangs_in_c(tmp_path, processes):
    tasks.crash.enqueue("regex", str(tmp_path / "pids"), partition_key="acme")
    with start_worker(tmp_path, f"--processes={processes}") as worker:
        pids = [int(pid) for pid in worker.wait_for_file(tmp_path / "pids").split()]
        worker.signal(signal.SIGKILL)
        try:
            until(lambda: not is_running(pids[0]), "the process to end", 60)
        finally:
            for pid in filter(is_running, pids):
                os.kill(pid, signal.SIGKILL)


def test_killing_the_command_kills_its_job_and_programs(tmp_path):
    tasks.crash.enqueue("block", str(tmp_path / "pids"), partition_key="acme")
    with start_worker(tmp_path) as worker:
        pids = [int(pid) for pid in worker.wait_for_file(tmp_path / "pids").split()]
        os.killpg(worker.pid, signal.SIGKILL)
        until(lambda: not any(map(is_running, pids)), "the processes to end", 30)
    assert get_queue().stats()["claimed"] == 1


@slow
def test_a_suspect_runs_in_place_if_the_project_can_only_load_once(tmp_path):
    lock = """
        import fcntl, os
        fcntl.flock(os.open(os.environ["FOLDER"], os.O_RDONLY), fcntl.LOCK_EX | fcntl.LOCK_NB)
    """
    tasks.crash.enqueue("segfault", str(tmp_path / "pids"), partition_key="acme")
    options = {"vtrr": {"QUEUES": {"default": {"MAX_TIMEOUTS": 2}}}}
    with start_worker(tmp_path, env=install(tmp_path, tasks=lock), **options) as worker:
        until(FailedJob.objects.exists, lambda: worker.err, 60)
    assert "SIGSEGV" in FailedJob.objects.get().reason


@slow
def test_a_script_can_change_to_a_relative_directory(tmp_path):
    (tmp_path / "src").mkdir()
    (tmp_path / "start.py").write_text(
        "import os; os.chdir('src')\n"
        "from django.core.management import execute_from_command_line as main; main()\n"
    )
    tasks.write.enqueue("written", partition_key="acme")
    env = environment(env={"PYTHONPATH": ROOT})
    ended = launcher.run("start.py", "vtrr_worker", "--burst", env=env, cwd=tmp_path, fresh=True)
    assert (tmp_path / "src" / "written").exists(), ended.err


@slow
def test_call_command_in_a_script_survives_a_stuck_job(tmp_path):
    tasks.hang.enqueue("block", str(tmp_path / "pids"), partition_key="acme")
    tasks.write.enqueue(str(tmp_path / "later"), partition_key="acme")
    vtrr = {"QUEUES": {"default": {"MAX_TIMEOUTS": 1}}}
    with call_worker("--burst", vtrr=vtrr) as worker:
        ended = worker.end()
    for pid in map(int, (tmp_path / "pids").read_text().split()):
        if is_running(pid):
            os.kill(pid, signal.SIGKILL)
    assert ended.status == 0, ended.err
    assert (tmp_path / "later").exists()
