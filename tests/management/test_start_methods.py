"""``vtrr_worker`` in programs that cannot simply be started again for each process."""

import os
import signal
import socket
import textwrap

import pytest

from tests import launcher
from tests.app import tasks
from tests.management.manage import ROOT, WORKER_SETTINGS, environment, start_worker
from tests.management.project import counts, enqueue, install, occupy
from tests.ports import claim_port
from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]
slow = pytest.mark.slow

MANAGE = ROOT / "manage.py"

PID_FILE = """
    import contextlib, os

    @contextlib.contextmanager
    def pid_file():
        with open("pid", "x") as file:
            file.write(str(os.getpid()))
        try:
            yield
        finally:
            os.unlink("pid")
"""
SUBCLASS = """
    from own_app import pid_file
    from vtrr_django.management.commands import vtrr_worker

    class Command(vtrr_worker.Command):
        def {0}(self, *args, **options):
            with pid_file():
                super().{0}(*args, **options)
"""
QUEUED_LOG = """
    import atexit, logging.handlers, queue

    records = queue.Queue()
    listener = logging.handlers.QueueListener(records, logging.FileHandler("log"))
    listener.start()
    atexit.register(listener.stop)
    logging.getLogger("own").addHandler(logging.handlers.QueueHandler(records))

    @get_queue().task
    def log(self):
        logging.getLogger("own").warning("logged")
"""
THREAD = "import threading; threading.Thread(target=threading.Event().wait, daemon=True).start()"


def python(folder, *command, modules=None, **options):
    """Start Python with an app that has these modules."""
    env = install(folder, **modules or {}) | {"PYTHONPATH": f"{folder}{os.pathsep}{ROOT}"}
    env = environment(env=env, settings=WORKER_SETTINGS)
    return launcher.start(*command, env=env, cwd=folder, **options)


def subclass(method="handle", **modules):
    return {"__init__": PID_FILE, "management/commands/own": SUBCLASS.format(method), **modules}


@pytest.mark.parametrize(
    ("tool", "option", "stays"),
    [
        ("", "--single-process", True),
        ("-m pdb -c continue", "", True),
        ("-m debugpy --listen 127.0.0.1:{}", "", True),
        pytest.param("-m debugpy --listen 127.0.0.1:{}", "--processes=2", False, marks=slow),
    ],
)
def test_jobs_run_in_the_commands_process_for_debugging(tmp_path, tool, option, stays):
    tasks.wait.enqueue("ran", "ran", partition_key="acme")
    command = (*tool.format(claim_port()).split(), MANAGE, "vtrr_worker", *option.split())
    with python(tmp_path, *command, "--burst", fresh=True) as worker:
        assert worker.end().status == 0, worker.err
    assert (int((tmp_path / "ran").read_text()) == worker.pid) is stays


@pytest.mark.parametrize("method", ["handle", "execute", "run_from_argv"])
def test_a_subclass_runs_once_and_survives_a_crash(tmp_path, method):
    with python(tmp_path, MANAGE, "own", modules=subclass(method, tasks=QUEUED_LOG)) as worker:
        os.kill(*occupy(worker, tmp_path, "a"), signal.SIGKILL)
        (tmp_path / "go").touch()
        enqueue("log")
        until(lambda: counts("completed") == [2], lambda: worker.err)
        assert int((tmp_path / "pid").read_text()) == worker.pid
        worker.terminate()
        assert worker.end().status == 0
    assert (tmp_path / "log").read_text() == "logged\n"
    assert not (tmp_path / "pid").exists()


def test_a_subclass_stays_in_one_process_if_a_fork_would_lose_a_thread(tmp_path):
    modules = subclass(tasks=THREAD)
    with python(tmp_path, MANAGE, "own", "--shutdown-timeout=0", modules=modules) as worker:
        assert occupy(worker, tmp_path, "a") == [worker.pid]
        worker.terminate()
        assert worker.end().status == 0
    assert "--start-method=spawn" in worker.err
    assert not (tmp_path / "pid").exists()


def test_a_subclass_can_be_repeated_on_request(tmp_path):
    modules = subclass(__init__="def pid_file(): print('entered'); return open(__file__)")
    command = (MANAGE, "own", "--burst", "--start-method=spawn")
    with python(tmp_path, *command, modules=modules) as worker:
        assert worker.end().out.count("entered") == 2


def test_a_forked_process_runs_the_projects_signal_handlers(tmp_path):
    handlers = """
        import faulthandler, os, signal
        signal.signal(signal.SIGUSR1, lambda *_: os.write(1, b"handled in %d" % os.getpid()))
        faulthandler.register(signal.SIGUSR2)
    """
    with python(tmp_path, MANAGE, "own", modules=subclass(tasks=handlers)) as worker:
        [pid] = occupy(worker, tmp_path, "a")
        worker.signal(signal.SIGUSR2)
        worker.wait_for("most recent call first")
        worker.signal(signal.SIGUSR1)
        worker.wait_for(f"handled in {pid}")
        worker.wait_for(f"handled in {worker.pid}")


@pytest.mark.parametrize(
    "call",
    [
        "with pid_file(): main()",
        "pid_file()(main)()",
        "os.mkdir('pid')\ntry: main()\nfinally: os.rmdir('pid')",
    ],
    ids=["with", "decorator", "finally"],
)
def test_a_script_that_cleans_up_after_the_command_runs_once(tmp_path, call):
    main = "from django.core.management import execute_from_command_line as main\n"
    (tmp_path / "start.py").write_text(textwrap.dedent(PID_FILE) + main + call)
    tasks.write.enqueue("written", partition_key="acme")
    with python(tmp_path, "start.py", "vtrr_worker", "--burst") as worker:
        assert worker.end().status == 0, worker.err
    assert counts("completed") == [1]
    assert not (tmp_path / "pid").exists()


def test_processes_are_forked_if_the_project_binds_a_port(tmp_path):
    address = ("127.0.0.1", claim_port())
    app = f"""
        import socket, django.apps

        class Config(django.apps.AppConfig):
            name = "own_app"

            def ready(self):
                self.server = socket.create_server({address})
    """
    first = tmp_path / "first"
    tasks.record.enqueue(str(first), ["go"], partition_key="acme")
    with start_worker(tmp_path, "--processes=2", env=install(tmp_path, apps=app)) as worker:
        worker.wait_for_file(first)
        [killed] = occupy(worker, tmp_path, "a")
        (tmp_path / "a").unlink()
        os.kill(killed, signal.SIGKILL)
        worker.wait_for(f"process {killed} was killed by signal 9")
        worker.wait_for_file(tmp_path / "a")  # It now runs alone.
        assert occupy(worker, tmp_path, "b") != [killed]
        assert counts("claimed") == [3]
        socket.create_connection(address).close()
    assert len(first.read_text().splitlines()) == 1
    assert "--start-method=fork" in worker.err
