"""A project's tests leave its development Redis, broker and databases alone."""

import pytest

from tests.docs.project import shell

pytestmark = pytest.mark.extended

FILES = {
    "settings.py": """
import os
URL = os.environ["URL"]
SECRET_KEY = "x"
INSTALLED_APPS = ["vtrr_django"]
DATABASES = {
    name: {"ENGINE": "django.db.backends.sqlite3", "NAME": f"{name}.db"}
    for name in ("default", "other")
}
DATABASE_ROUTERS = ["vtrr_django.routers.VTRRRouter"]
VTRR = {"QUEUES": {
    "default": {"ENGINE": "redis", "URL": URL},
    "late": {"ENGINE": "redis", "URL": URL, "CELERY_QUEUE": "late"},
    "other": {"DATABASE": "other", "CELERY_QUEUE": "other"},
}}
""",
    "early.py": """
import celery, redis
from settings import URL
from vtrr_django import get_queue
from vtrr_django.contrib.celery import VTRRQueue
app = celery.Celery(broker=URL)
vtrr = VTRRQueue(redis.from_url(URL), app, name="files")
@get_queue().task
def plain(self): ...
@get_queue("other").task
def other(self): ...
@vtrr.task
def files(self):
    if not self.request.retries:
        self.retry(countdown=5)
""",
    "late.py": """
from early import *
@get_queue("late").task
def declared(self): ...
@VTRRQueue(redis.from_url(URL), app, name="own", celery_queue="own").task
def own(self): ...
""",
    "test_it.py": """
import pytest
from django.core.management import call_command
from django.test import TestCase, TransactionTestCase
from early import files, other, plain, vtrr
from vtrr_django.testing import IsolatedQueuesMixin, assert_enqueued, run_jobs

def tasks():
    import late
    return plain, other, files, late.declared, late.own
def enqueue():
    for task in tasks():
        task.enqueue(partition_key="test")
def check():
    call_command("vtrr_stats")
    call_command("vtrr_reclaim")
    for task in tasks():
        assert_enqueued(task, times=1)
        assert run_jobs(vtrr if task is files else task.owner, skip_delays=True).succeeded == 1

class Data(TestCase, IsolatedQueuesMixin):
    @classmethod
    def setUpTestData(cls): enqueue()
    def test_one(self): check()
    def test_two(self): check()
class Commits(IsolatedQueuesMixin, TransactionTestCase):
    def test_it(self): enqueue(); check()

@pytest.fixture
def jobs(db): enqueue()
def test_fixture_alone(isolated_queues): enqueue(); check()
@pytest.mark.django_db(transaction=True)
def test_fixture_after_another(jobs, isolated_queues): check()
""",
    "development.py": """
import early  # As in a celery.py, which is imported before Django is set up.
import django
django.setup()
from test_it import tasks
from vtrr_django.testing import isolate_queues
with isolate_queues():
    in_redis = [task for task in tasks() if task.owner.engine.name != "other"]
for task in in_redis:
    task.enqueue(partition_key="development")
""",
}


def test_both_test_runners(disposable_redis, tmp_path):
    server = disposable_redis
    for name, text in FILES.items():
        (tmp_path / name).write_text(text)
    python = f"URL={server.url()} DJANGO_SETTINGS_MODULE=settings python -W error::UserWarning"
    with server.client() as client:
        shell(tmp_path, f"{python} development.py")
        for name in ("default", "files", "late", "own"):
            assert client.hlen(f"vtrr:{name}:task") == 1, "Isolation must end with its block."
        assert client.llen("late") == client.llen("own") == 1
        client.config_resetstat()
        (tmp_path / "default.db").unlink()  # Those enqueues have opened it for their records.

        pytest_command = f"{python} -m pytest -p no:schemathesis"
        assert "2 passed" in shell(tmp_path, f"{pytest_command} -k fixture")
        assert "3 passed" in shell(tmp_path, f"{pytest_command} -k 'not fixture'")
        assert "Ran 3 tests" in shell(tmp_path, f"{python} -m django test")
        assert [name for name in client.info("commandstats") if "resetstat" not in name] == []
    assert list(tmp_path.glob("*.db")) == []


@pytest.mark.parametrize("options", ["", "-p pytest_django.plugin"])
def test_the_plugin_without_a_django_project(tmp_path, options):
    (tmp_path / "test_it.py").write_text(
        "import sys\n"
        "def test_unrelated(): assert 'vtrr_django.queues.queue' not in sys.modules\n"
        "def test_fixture(isolated_queues): ...\n"
    )
    output = shell(tmp_path, f"! pytest --disable-plugin-autoload -p vtrr_django {options}")
    assert "1 passed, 1 error" in output
    assert "Install pytest-django and set DJANGO_SETTINGS_MODULE" in output
