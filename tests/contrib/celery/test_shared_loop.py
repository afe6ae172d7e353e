"""A job that hangs the shared event loop, in a pool that cannot replace its process."""

import pytest

from tests import launcher
from tests.management.shop import Project
from tests.migrated import migrated_database
from tests.settings import SQLITE

TASKS = """
import asyncio, time
from vtrr_django import get_queue

@get_queue().task(time_limit=1)
async def block(self, seconds):
    await asyncio.sleep(0)
    time.sleep(seconds)
    print(f"Slept for {seconds}")

@get_queue().task
async def wait(self, runs=[]):
    runs.append(self)
    print(f"Waiting in run {len(runs)}")
    await asyncio.sleep(600)
"""
APP = """
from celery import Celery
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
ENQUEUE = "from shop.tasks import block; block.enqueue({}, partition_key='acme')"


@pytest.mark.extended
def test_the_threads_pool_starts_a_new_loop_after_the_hard_limit(tmp_path, disposable_redis):
    project = Project(
        tmp_path,
        {"__init__": APP, "tasks": TASKS},
        DATABASES={"default": SQLITE | {"NAME": migrated_database(tmp_path / "db.sqlite3")}},
        CELERY_BROKER_URL=disposable_redis.url(),
        VTRR={"QUEUES": {"default": {"CELERY_QUEUE": "jobs"}}},
    )
    project.manage("shell", "-c", "from shop.tasks import wait; wait.enqueue(partition_key='b')")
    command = "-m celery -A shop worker -Q jobs -P threads -c 3 --without-mingle"
    env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": tmp_path}
    with launcher.start(*command.split(), env=env, cwd=tmp_path) as worker:
        worker.wait_for("Waiting in run 1")
        project.manage("shell", "-c", ENQUEUE.format(600))
        worker.wait_for("exceeded its hard time limit")
        worker.wait_for("Waiting in run 2")
        project.manage("shell", "-c", ENQUEUE.format(0))
        worker.wait_for("Slept for 0")
