"""Real workers refuse the tasks that they cannot run safely, and leave them to one that can."""

import signal
from importlib.util import find_spec

import pytest

from tests import launcher
from tests.contrib.celery.test_shared_loop import APP
from tests.management.shop import Project
from tests.migrated import migrated_database
from tests.settings import SQLITE

pytestmark = pytest.mark.extended

TASKS = """
import asyncio
import time

import celery
from django.db import connection
from vtrr_django import get_queue

from shop import app

try:
    from django.tasks import task
except ImportError:
    from django_tasks import task

queue = get_queue()

class Filtered(celery.Task):
    def __call__(self, *args, **kwargs):
        self.request.rows = "filtered"
        return super().__call__(*args, **kwargs)

@queue.task(base=Filtered, max_retries=0)
def export(self):
    print(f"Exported {self.request.get('rows', 'all')} rows, retries={self.request.retries}")

@queue.task(base=app.Task)
def query(self):
    time.sleep(0.2)
    connection.cursor().execute("SELECT 1")
    print("Queried", flush=True)

@queue.task(max_retries=0)
async def fetch(self):
    await asyncio.sleep(1)
    print(f"Fetched, retries={self.request.retries}")

@task
async def django_fetch():
    await asyncio.sleep(1)
    print("Fetched for Django")

@app.task
def follow(result):
    print("Followed")
"""


@pytest.fixture
def project(tmp_path, disposable_redis):
    return Project(
        tmp_path,
        {"__init__": APP, "tasks": TASKS},
        DATABASES={"default": SQLITE | {"NAME": migrated_database(tmp_path / "db.sqlite3")}},
        CELERY_BROKER_URL=disposable_redis.url(),
        CELERY_TASK_DEFAULT_QUEUE="other",
        TASKS={"default": {"BACKEND": "vtrr_django.backend.FairBackend"}},
        # Reclaiming would send the triggers that the tests expect from the refusing worker.
        VTRR={"QUEUES": {"default": {"CELERY_QUEUE": "jobs", "RECLAIM_INTERVAL": 3600}}},
    )


def shell(project, code):
    imports = "from shop.tasks import *; from vtrr_django import tenant"
    return project.manage("shell", "-v0", "-c", f"{imports}\nwith tenant('acme'): {code}").strip()


def start_celery(project, pool):
    command = f"-m celery -A shop worker -Q jobs,other -P {pool} -c 3 --without-mingle -l INFO"
    env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": project.folder}
    return launcher.start(*command.split(), env=env, cwd=project.folder, fresh=pool != "threads")


def stop(worker):
    """Stop a greenlet pool, which returns its delayed messages to the broker."""
    worker.signal(signal.SIGTERM)
    log = worker.end().err
    assert "SynchronousOnlyOperation" not in log
    assert "Fetched" not in log


def test_vtrr_worker_leaves_a_task_with_a_base_class_to_celery(project):
    job_id = shell(project, "print(export.enqueue()); query.enqueue()")
    log = project.manage("vtrr_worker", "--queue=default", "--burst")
    assert "Queried" in log
    assert "Exported" not in log
    assert log.count("base=shop.tasks.Filtered") == 1
    assert "TENANT_SCOPE" in project.manage("vtrr_job", job_id)
    shell(project, f"queue.engine.reschedule([{job_id!r}], 0)")
    with start_celery(project, "threads") as worker:
        worker.wait_for("Exported filtered rows, retries=0")


def test_celery_gets_a_trigger_when_the_refused_job_is_due(project):
    with start_celery(project, "threads") as celery_worker:
        celery_worker.wait_for(" ready.")
        with project.start("vtrr_worker", "--queue=default") as worker:
            # Without its trigger, the job goes to vtrr_worker first.
            shell(project, "queue.dispatcher.dispatch = lambda count: 0; export.enqueue()")
            worker.wait_for("base=shop.tasks.Filtered")
            celery_worker.wait_for("Exported filtered rows, retries=0")


@pytest.mark.parametrize("pool", ["gevent", pytest.param("eventlet", marks=pytest.mark.slow)])
def test_a_greenlet_pool_leaves_async_tasks_to_another_pool(project, pool):
    if find_spec(pool) is None:
        pytest.skip(f"{pool} is not installed.")
    code = "print(fetch.enqueue()); django_fetch.enqueue(); query.enqueue(partition_key='globex')"
    job_id = shell(project, code)
    with start_celery(project, pool) as worker:
        for text in ("Queried", "'shop.tasks.fetch'", "'shop.tasks.django_fetch'"):
            worker.wait_for(text)
        assert "prefork" in project.manage("vtrr_job", job_id)
        stop(worker)
    with start_celery(project, "threads") as worker:
        worker.wait_for("Fetched, retries=0")
        worker.wait_for("Fetched for Django")


def test_a_greenlet_pool_resends_an_async_call_that_cannot_become_a_job(project):
    shell(project, "(app.signature(fetch.name) | follow.s()).delay()")
    with start_celery(project, "gevent") as worker:
        worker.wait_for("prefork")
        stop(worker)
    with start_celery(project, "threads") as worker:
        worker.wait_for("Fetched, retries=0")
        worker.wait_for("Followed")
