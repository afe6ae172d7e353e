"""Worker processes start with the environment variables that the command was started with."""

import os

import pytest

from tests import launcher, services
from tests.management.manage import ROOT, WORKER_SETTINGS, environment
from tests.management.project import counts, enqueue, install

pytestmark = [pytest.mark.extended, pytest.mark.usefixtures("transactional_db")]


def assert_check_passes(env, *, fresh):
    enqueue("check")
    env = environment(env=env, settings=WORKER_SETTINGS)
    ended = launcher.run(ROOT / "manage.py", "vtrr_worker", "--burst", env=env, fresh=fresh)
    assert counts("completed") == [1], ended.err


def test_jobs_have_a_thread_that_is_started_once(tmp_path):
    app = """
        import os, threading, django.apps

        class Config(django.apps.AppConfig):
            name = "own_app"

            def ready(self):
                if "STARTED" not in os.environ:
                    os.environ["STARTED"] = "1"
                    threading.Thread(target=threading.Event().wait, name="own", daemon=True).start()
    """
    task = """
        import threading

        @get_queue().task
        def check(self):
            assert "own" in [thread.name for thread in threading.enumerate()]
    """
    # In a fork of the launcher, /proc is as useless as after setproctitle().
    assert_check_passes(install(tmp_path, apps=app, tasks=task), fresh=False)


def test_jobs_have_instrumentation_that_removes_itself_from_pythonpath(tmp_path):
    services.need_proc()
    hook = "import os, sys; sys.instrumented = True; os.environ['PYTHONPATH'] = os.getenv('FOLDER')"
    task = """
        import sys

        @get_queue().task
        def check(self):
            assert sys.instrumented
    """
    env = install(tmp_path, tasks=task, **{"hook/sitecustomize": hook})
    env["PYTHONPATH"] += f"{os.pathsep}{tmp_path}/own_app/hook"
    assert_check_passes(env, fresh=True)
