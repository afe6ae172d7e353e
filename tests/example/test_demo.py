"""``make demo`` and ``make serve``, and the settings that they use."""

import argparse
import contextlib
import os
import re
import signal
import sys
import time
from pathlib import Path

import pytest

from example_project.demo import __main__ as demo
from example_project.demo.accounts import ACCOUNTS, SMALL_TENANT, Account
from example_project.demo.browser import Browser
from example_project.demo.fairness_report import Run
from example_project.demo.processes import DemoFailed
from example_project.demo.sample_files import File
from example_project.environment import secret_key
from tests import launcher, services
from tests.own_redis import PROGRAM
from tests.ports import claim_port
from tests.races.waiting import WAIT_TIMEOUT, until


@pytest.fixture(params=["orm", "redis"])
def engine(request):
    if request.param == "redis":
        services.need_program(PROGRAM)
    return request.param


@contextlib.contextmanager
def python(*arguments, **variables):
    """Start Python without the tests' settings. Stop it with SIGTERM, which ends its children."""
    private = ("CELERY_", "DJANGO_", "PYTEST_", "VTRR_")
    unset = {name: None for name in os.environ if name.startswith(private)}
    env = unset | {"PYTHONIOENCODING": "utf-8"} | variables
    with launcher.start(*arguments, env=env, fresh=True) as process:
        try:
            yield process
        finally:
            process.terminate()
            process.join()


def output_of(*arguments, **variables):
    with python(*arguments, **variables) as process:
        status, out, err = process.end(2 * WAIT_TIMEOUT)
    assert status == 0, out + err
    return out


def processes_of(data_dir):
    """Return the site's processes. They have its folder in their environment, or run in it."""
    services.need_proc()
    found = []
    for folder in Path("/proc").glob("[0-9]*"):
        with contextlib.suppress(OSError):  # It has ended, or belongs to another user.
            has_variable = bytes(data_dir) in (folder / "environ").read_bytes()
            if has_variable or (folder / "cwd").readlink().is_relative_to(data_dir):
                found.append(folder.name)
    return found


@pytest.mark.slow
def test_the_demo_is_fair(engine, tmp_path):
    command = ("-m", "example_project.demo", "--big=30", "--keep")

    output = output_of(*command, VTRR_ENGINE=engine, TMPDIR=str(tmp_path))

    waits = r"\|( +\d+\.\d\d){3} +\|( +\d+\.\d\d){3}$"
    assert re.search(rf"^bigcorp +30 +{waits}", output, re.MULTILINE)
    assert re.search(rf"^solo +3 +{waits}", output, re.MULTILINE)
    assert "█" in output
    assert re.search(r"The fairness bound is \d+\.\d\d s\.", output)
    [database] = tmp_path.glob("*/db.sqlite3")
    assert str(database.parent) in output
    assert processes_of(tmp_path) == []


@pytest.mark.slow
def test_the_site_processes_uploads_until_it_is_interrupted(engine, tmp_path):
    variables = {"VTRR_ENGINE": engine, "VTRR_EXAMPLE_DATA": str(tmp_path)}
    with python("-m", "example_project.serve", "--port=0", **variables) as process:
        process.wait_for("Ctrl-C")
        output = process.out
        for account in ACCOUNTS:
            assert re.search(rf"{account.username}.*{account.password}", output)
        address = re.search(r"http://127\.0\.0\.1:\d+/", output).group()
        with pytest.raises(PermissionError):
            Browser(address, Account(SMALL_TENANT.username, "wrong"))

        browser = Browser(address, SMALL_TENANT)
        browser.upload([File("notes.txt", b"one two\nthree\n")])
        until(lambda: browser.counts()["done"], "the upload to be processed")

        assert len(processes_of(tmp_path)) > 2
        process.signal(signal.SIGINT)
        assert process.end().status == 0
    assert processes_of(tmp_path) == []


def test_an_unfair_demo_fails():
    runs = [Run(tenant="bigcorp", arrival=0, start=at, end=at + 1) for at in range(1, 60)]
    runs.append(Run(tenant="solo", arrival=0.5, start=11, end=12))

    with pytest.raises(DemoFailed, match=r"\b10\b"):
        demo.check_fairness(argparse.Namespace(workers=1), runs)


@pytest.fixture
def failure(tmp_path, monkeypatch, capsys):
    """Return a function that runs a failing demo in this process, and returns its message."""
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path))

    def run(engine, *arguments):
        monkeypatch.setenv("VTRR_ENGINE", engine)
        assert demo.main(arguments) == 1
        assert list(tmp_path.iterdir()) == []
        return capsys.readouterr().err

    return run


def test_a_missed_deadline_is_reported(failure, monkeypatch):
    monkeypatch.setattr(demo.site, "prepare", lambda *args: time.sleep(30))
    assert "0.05" in failure("orm", "--deadline=0.05")


def test_there_is_no_deadline_by_default(monkeypatch):
    timers = []
    monkeypatch.setattr(signal, "setitimer", lambda which, seconds, *_: timers.append(seconds))
    monkeypatch.setattr(demo, "_run", lambda *args: None)
    assert demo.main([]) == 0
    assert not any(timers)


def test_a_mistyped_engine_is_reported(failure):
    assert "VTRR_ENGINE" in failure("reddis")


def test_a_missing_redis_server_is_reported(failure, monkeypatch):
    monkeypatch.setenv("PATH", "")
    assert PROGRAM in failure("redis")


def test_missing_extras_are_reported(failure, monkeypatch):
    monkeypatch.setitem(sys.modules, "celery", None)
    assert "[redis,celery]" in failure("redis")


@pytest.mark.extended
def test_the_default_engine_needs_neither_redis_nor_celery(tmp_path):
    program = """
import sys
sys.modules["celery"] = sys.modules["redis"] = None
from example_project import serve, wsgi
from example_project.demo import __main__
from django.core.management import call_command
call_command("check")
"""
    assert "no issues" in output_of("-c", program, VTRR_EXAMPLE_DATA=str(tmp_path))


@pytest.mark.slow
def test_the_queue_and_celery_use_the_redis_url_that_serve_saved(tmp_path):
    url = f"redis://127.0.0.1:{claim_port()}/5"
    (tmp_path / "redis-url").write_text(url)
    program = """
from django.conf import settings
from example_project import celery_app as app, wsgi
from vtrr_django import get_queue
app.loader.import_default_modules()
app.finalize()
assert "example_project.uploads.tasks.process_upload" in app.tasks
cache = settings.CACHES[get_queue("uploads").config.options["CACHE"]]
print(cache["LOCATION"], app.conf.broker_url, *app.conf.beat_schedule)
"""
    output = output_of("-c", program, VTRR_ENGINE="redis", VTRR_EXAMPLE_DATA=str(tmp_path))

    assert output.split()[-3:] == [url, url, "vtrr_queue.reclaim.uploads"]


def test_the_secret_key_is_created_once_and_is_private(tmp_path):
    path = tmp_path / "key"
    key = secret_key(path)

    assert len(key) >= 50
    assert secret_key(path) == key
    assert path.stat().st_mode & 0o077 == 0
    assert list(tmp_path.iterdir()) == [path]
