"""The README's project with Windows' Python, under Wine. ``.ci/run windows`` installs both."""

import os
import shutil
import signal
import subprocess
from contextlib import contextmanager

import pytest

from tests.docs.pages import ROOT, blocks
from tests.races.waiting import WAIT_TIMEOUT, until

PYTHON = os.environ.get("VTRR_TEST_WINDOWS_PYTHON")

pytestmark = [
    pytest.mark.windows,
    pytest.mark.extended,
    pytest.mark.skipif(not PYTHON, reason="Run .ci/run windows."),
]

SETTINGS, TASK, ENQUEUE, *_ = blocks("README", "python")
HANG = """
import time

@queue.task(time_limit=0.5)
def hang(self):
    time.sleep(600)
"""
ENQUEUE_HANG = "from uploads.tasks import hang; hang.enqueue(partition_key='acme')"
TESTS = """
from django.contrib.auth.models import User
from django.test import override_settings
from uploads.tasks import queue
from vtrr_django.testing import run_jobs

@queue.task
async def count(self):
    assert await User.objects.acount() == 1

class Tests(TestCase):
    def test_jobs_and_the_admin(self):
        self.client.force_login(User.objects.create_superuser("root"))
        for loop in ("job", "shared"):
            with override_settings(VTRR={"QUEUES": {"default": {"EVENT_LOOP": loop}}}):
                count.enqueue(partition_key="acme")
                self.assertEqual(run_jobs().succeeded, 1)
        count.enqueue(partition_key="acme")
        for page in ("queuestate/default", "completedjob"):
            self.assertContains(self.client.get(f"/admin/vtrr_django/{page}/"), "acme")
"""


class Windows:
    def __init__(self, folder, env):
        self.folder, self.env = folder, env

    def append(self, name, text):
        with (self.folder / name).open("a") as file:
            file.write(text)

    @contextmanager
    def start(self, *arguments):
        """Yield the process, and a function that returns its output so far."""
        command, received = ["wine", PYTHON, *arguments], bytearray()
        # Under Wine, Python doesn't accept a Unix file as a standard stream.
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.STDOUT}

        def output():
            received.extend(process.stdout.read() or b"")
            return received.decode("cp1252")

        with subprocess.Popen(command, cwd=self.folder, env=self.env, **pipes) as process:
            os.set_blocking(process.stdout.fileno(), False)
            try:
                yield process, output
            finally:
                process.kill()

    def run(self, *arguments, status=0):
        with self.start(*arguments) as (process, output):
            assert process.wait(WAIT_TIMEOUT) == status, output()
            return output()

    def shell(self, code):
        return self.run("manage.py", "shell", "-c", code)

    def shut_down(self):
        for option in ("--kill", "--wait"):
            subprocess.run(["wineserver", option], env=self.env, check=False)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    env = {
        "PATH": os.environ["PATH"],
        "WINEPREFIX": tmp_path_factory.mktemp("wine"),
        "WINEDEBUG": "-all",
        "PYTHONPATH": f"Z:{ROOT}",
        "PYTHONUNBUFFERED": "1",
    }
    windows = Windows(tmp_path_factory.mktemp("project"), env)
    windows.run("-m", "django", "startproject", "mysite", ".")
    windows.run("manage.py", "startapp", "uploads")
    windows.append("mysite/settings.py", f'INSTALLED_APPS += ["uploads"]\n{SETTINGS}')
    windows.append("uploads/tasks.py", TASK)
    windows.run("manage.py", "migrate")
    return windows


@pytest.fixture
def windows(original, tmp_path):
    yield Windows(shutil.copytree(original.folder, tmp_path / "project"), original.env)
    original.shut_down()


def test_the_quick_start_and_ctrl_c(windows):
    with windows.start("manage.py", "vtrr_worker") as (worker, output):
        windows.shell(ENQUEUE)
        until(lambda: "Processing a.pdf for acme" in output(), output)
        worker.send_signal(signal.SIGINT)
        windows.shell(ENQUEUE)
        assert worker.wait(WAIT_TIMEOUT) == 0
        assert output().count("Processing") == 1, "A job started after Ctrl-C."


def test_the_heartbeat_file(windows):
    with windows.start("manage.py", "vtrr_worker", "--heartbeat-file=alive") as (_, output):
        until((windows.folder / "alive").exists, output)


def test_a_hard_time_limit_ends_the_worker_with_an_error(windows):
    windows.append("uploads/tasks.py", HANG)
    windows.shell(ENQUEUE_HANG)
    assert "cannot restart itself on Windows" in windows.run("manage.py", "vtrr_worker", status=3)


def test_the_reloader_survives_a_hard_time_limit_and_a_typo(windows):
    windows.append("uploads/tasks.py", HANG)
    windows.shell(ENQUEUE_HANG)
    models = windows.folder / "uploads/models.py"
    with windows.start("manage.py", "vtrr_worker", "--reload") as (_, output):
        until(lambda: output().count(" started ") == 2, output)
        until(lambda: models.write_text("class (") and "try again" in output(), output)
        models.write_text("")
        windows.shell(ENQUEUE)
        until(lambda: "Processing a.pdf for acme" in output(), output)


def test_a_projects_tests_run_async_jobs_and_open_the_admin(windows):
    windows.append("uploads/tests.py", TESTS)
    assert "Ran 1 test" in windows.run("manage.py", "test")


@pytest.mark.parametrize(
    "command",
    [
        ["manage.py", "vtrr_worker", "--processes=2"],
        ["manage.py", "vtrr_worker", "--max-memory=1G"],
        ["manage.py", "vtrr_worker", "--start-method=spawn"],
        ["manage.py", "vtrr_serve"],
        ["-c", "from vtrr_django.liteworks.cli import main; main()", "serve"],
        ["-m", "example_project.demo"],
        ["-m", "example_project.serve"],
    ],
)
def test_the_rest_is_refused(windows, command):
    output = windows.run(*command, status=1)
    assert "not supported on Windows" in output
    assert "Traceback" not in output
