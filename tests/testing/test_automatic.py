"""A project's tests are isolated without asking for it, and its other processes are not."""

import pytest

from tests.testing.site import PYTEST

pytestmark = pytest.mark.extended

TESTS = """
from urllib.request import urlopen
from django.core.management import call_command
from django.test import LiveServerTestCase, TestCase, TransactionTestCase, override_settings
from shop.tasks import QUEUES, enqueue_all
from vtrr_django.testing import run_jobs

DUMMY = {"BACKEND": "django.core.cache.backends.dummy.DummyCache"}

def check(ready):
    assert int(ready) == 5
    for command in ("check", "vtrr_stats", "vtrr_reclaim"):
        call_command(command)
    assert run_jobs(QUEUES).succeeded == 4

class RolledBack(TestCase):
    def test_one(self):
        with self.captureOnCommitCallbacks(execute=True):
            ready = enqueue_all()
        check(ready)
    @override_settings(CACHES={"default": DUMMY})
    def test_without_a_redis_cache(self):
        assert enqueue_all() == 5
class Committed(TransactionTestCase):
    def test_it(self): check(enqueue_all())
class Live(LiveServerTestCase):
    def test_it(self):
        with urlopen(self.live_server_url) as response:
            check(response.read())
"""

IN_A_FILE = "DATABASES['default']['TEST'] = {'NAME': 'scratch.db', 'MIGRATE': False}"

SPAWN = """
import multiprocessing
from django.core.management import execute_from_command_line
if __name__ == "__main__":
    multiprocessing.set_start_method("spawn")
    execute_from_command_line()
"""


@pytest.mark.parametrize(
    ("command", "settings", "times"),
    [
        pytest.param("-m django test", "", 1, id="django"),
        pytest.param("-m django test --keepdb", IN_A_FILE, 2, id="keepdb"),
        pytest.param("-m django test --parallel 2", IN_A_FILE, 1, id="parallel"),
        # Django 5.2 hangs if spawned processes need a copy of a named SQLite file.
        pytest.param("spawn.py test --parallel 2", "", 1, id="spawn"),
        pytest.param(PYTEST, "", 1, id="pytest"),
        pytest.param(f"{PYTEST} -n 2 --reuse-db --no-migrations", IN_A_FILE, 1, id="xdist"),
        pytest.param(f"{PYTEST} -p no:vtrr_django --no-migrations", "", 1, id="no-plugin"),
    ],
)
def test_each_runner(site, command, settings, times):
    site.write({"test_it.py": TESTS, "spawn.py": SPAWN})
    with site.untouched():
        for _ in range(times):
            output = site.run(command, settings)
            assert "Ran 4 tests" in output or "4 passed" in output


def test_system_checks_leave_redis_alone(site):
    test = """
from django.core import checks
from django.test import TestCase
class Tests(TestCase):
    def test_it(self): checks.run_checks(include_deployment_checks=True)
"""
    site.write({"test_it.py": test})
    (site.folder / "shop/apps.py").unlink()  # It needs the Redis cache.
    local = "CACHES['default'] = {'BACKEND': 'django.core.cache.backends.locmem.LocMemCache'}"
    with site.untouched():
        assert "Ran 1 test" in site.run("-m django test", f"{local}\n{IN_A_FILE}")


LEFTOVERS = """
from django.conf import settings
from django.test import TestCase
from shop.tasks import upload
from vtrr_django.testing import assert_enqueued, run_jobs

class Tests(TestCase):
    def test_one(self):
        queue = upload.owner
        assert_enqueued(upload, times=0)
        upload.enqueue(partition_key="a", msg_id="same")
        assert run_jobs().succeeded == 1
        upload.enqueue(partition_key="a", delay=60)
        upload.enqueue(partition_key="a")
        queue.pause_task(upload), queue.throttle(60), queue.pause("a")
        assert run_jobs().jobs == 0
    test_two = test_one
    def test_with_other_settings(self):
        queue = {"ENGINE": "redis", "URL": settings.URL, "PARTITION_RATE": "1/h"}
        with self.settings(VTRR={"QUEUES": {"default": queue}}):
            upload.queue(partition_key="a", tasks=[{}] * 2)
            assert run_jobs().succeeded == 1
"""


def test_jobs_pauses_and_settings_end_with_their_test(site):
    site.write({"test_it.py": LEFTOVERS})
    with site.untouched():
        assert "Ran 3 tests" in site.run("-m django test", IN_A_FILE)


WITHOUT_A_DATABASE = """
from django.test import SimpleTestCase
from shop.tasks import convert, mail, ordinary, upload
from vtrr_django import get_queue

assert get_queue().engine.config.engine == "orm", "Test modules are imported in isolation."
CALLS = [
    lambda: upload.enqueue(partition_key="a"), lambda: convert.enqueue(partition_key="a"),
    mail.enqueue, ordinary.delay, get_queue().stats, get_queue().purge,
]
class Simple(SimpleTestCase):
    def test_it(self):
        for call in CALLS:
            with self.assertRaisesRegex(Exception, "not allowed in SimpleTestCase"):
                call()
def test_unmarked():
    import pytest
    for call in CALLS:
        with pytest.raises(RuntimeError, match="Database access not allowed"):
            call()
"""


def test_a_test_without_database_access_gets_its_runners_error(site):
    site.write({"test_it.py": WITHOUT_A_DATABASE})
    with site.untouched():
        assert "Ran 1 test" in site.run("-m django test")
        assert "1 passed" in site.run(f"{PYTEST} -k unmarked")


TESTSERVER = """
import os, socketserver, threading
from urllib.request import urlopen
from django.core.management import execute_from_command_line
def visit(port):
    try:
        print("Ready:", int(urlopen(f"http://127.0.0.1:{port}/").read()))
    finally:
        os._exit(0)
def activate(server, activate=socketserver.TCPServer.server_activate):
    activate(server)
    threading.Thread(target=visit, args=[server.server_address[1]]).start()
socketserver.TCPServer.server_activate = activate
execute_from_command_line(["", "testserver", "--addrport", "0", "groups.json"])
"""


@pytest.mark.parametrize("settings", ["", IN_A_FILE], ids=["memory", "file"])
def test_testserver(site, settings):
    groups = '[{"model": "auth.group", "fields": {"name": "a"}}]'
    site.write({"serve.py": TESTSERVER, "groups.json": groups})
    with site.untouched():
        assert "Ready: 5" in site.run("serve.py", settings)


@pytest.mark.parametrize("name", ["test_shop", "testing.sqlite3"])
def test_a_site_that_resembles_a_test_uses_its_real_servers(site, name):
    code = """
import sys
from shop.tasks import convert, upload
def enqueue():
    upload.enqueue(partition_key="a")
    convert.enqueue(partition_key="a")
enqueue()
assert not {"django.test", "vtrr_django.testing"} & set(sys.modules)
import django.test, pytest
enqueue()
django.test.utils.setup_test_environment()
enqueue()
"""
    site.write({"session.py": code})
    site.run("-m django shell -c 'import session'", site.rename_database(name))
    assert (site.jobs(), site.triggers("vtrr_queue")) == (8, 3)


REAL_SERVERS = """
from django.test import TransactionTestCase, override_settings
from shop.tasks import convert, upload
from vtrr_django.testing import IsolatedQueuesMixin

def engine(): return upload.owner.engine.config.engine
class Tests(TransactionTestCase):
    @override_settings(VTRR_ISOLATE_TESTS=False)
    def test_real(self): convert.enqueue(partition_key="a")
    def test_the_setting(self): print("Engine:", engine())
@override_settings(VTRR_ISOLATE_TESTS=False)
class Explicit(IsolatedQueuesMixin):
    def test_it(self): convert.enqueue(partition_key="a")
"""


@pytest.mark.parametrize(("isolate", "engine"), [(True, "orm"), (False, "redis")])
def test_a_project_or_a_test_can_ask_for_the_real_servers(site, isolate, engine):
    site.write({"test_it.py": REAL_SERVERS})
    (site.folder / "shop/apps.py").unlink()  # Its receiver would use the site's own queue.
    settings = f"VTRR_ISOLATE_TESTS = {isolate}\n{IN_A_FILE}"
    assert f"Engine: {engine}" in site.run("-m django test", settings)
    assert site.triggers("vtrr_queue") == 1


IN_PROCESS = """
import pytest
from django.test import TestCase
from shop import app
from shop.tasks import RAN, enqueue_all, report, upload
from vtrr_django.testing import run_jobs

@pytest.fixture
def eager(monkeypatch):
    RAN.clear()
    monkeypatch.setitem(app.conf, "CELERY_TASK_ALWAYS_EAGER", True)

def test_eager(eager, transactional_db):
    enqueue_all()
    assert RAN == ["upload", "report", "convert", "ordinary"]

def test_eager_in_a_transaction(eager, db):
    upload.enqueue(partition_key="a", on_commit=False)
    assert RAN == ["upload"]
    with TestCase.captureOnCommitCallbacks(execute=True):
        upload.enqueue(partition_key="a")
        assert len(RAN) == 1
    assert len(RAN) == 2

def test_memory(transactional_db):
    upload.enqueue(partition_key="a")
    with app.connection_for_write() as connection:
        assert connection.default_channel.queue_declare("uploads").message_count == 1
    assert run_jobs().succeeded == 1
"""


def test_eager_mode_and_a_broker_in_memory_keep_working(site):
    site.write({"test_it.py": IN_PROCESS})
    with site.untouched():
        assert "2 passed" in site.run(f"{PYTEST} --no-migrations -k eager")
        memory = "CELERY_BROKER_URL = 'memory://'"
        assert "1 passed" in site.run(f"{PYTEST} --no-migrations -k memory", memory)
