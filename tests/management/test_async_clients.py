"""With the default settings, async jobs can use a client that their module has created."""

import pytest

from tests import launcher
from tests.execution.api_server import serve_api
from tests.management.shop import Project
from tests.migrated import migrated_database
from tests.settings import SQLITE

pytestmark = pytest.mark.extended

api = pytest.fixture(serve_api, name="api")

APP = """
from celery import Celery
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
import os
import httpx
from vtrr_django import get_queue

client = httpx.AsyncClient(base_url="{}", trust_env=False)

@get_queue().task
async def call(self, number):
    await client.get(f"/{{number}}")
    os.write(1, f"Finished {{number}}\\n".encode())
"""
ENQUEUE = "from shop.tasks import call; [call.enqueue(n, partition_key='a') for n in range(10)]"
CELERY = "-m celery -A shop worker --without-mingle -c 2 -P"


@pytest.mark.parametrize(
    "command",
    [
        "-m django vtrr_worker",
        "-m django vtrr_worker --concurrency=4",
        f"{CELERY} prefork",
        f"{CELERY} threads",
    ],
)
def test_ten_jobs_make_ten_requests(tmp_path, disposable_redis, api, command):
    project = Project(
        tmp_path,
        {"__init__": APP, "tasks": TASKS.format(api.url)},
        DATABASES={"default": SQLITE | {"NAME": migrated_database(tmp_path / "db.sqlite3")}},
        CELERY_BROKER_URL=disposable_redis.url(),
        VTRR={"QUEUES": {"default": {"CELERY_QUEUE": "celery"} if CELERY in command else {}}},
    )
    project.manage("shell", "-c", ENQUEUE)
    env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": tmp_path}
    with launcher.start(*command.split(), env=env, cwd=tmp_path) as worker:
        for number in range(10):
            worker.wait_for(f"Finished {number}")
    assert sorted(api.paths) == [f"/{number}" for number in range(10)]
