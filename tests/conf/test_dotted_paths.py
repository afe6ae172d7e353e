"""Settings that name functions in a module that imports a task."""

import pytest

from tests.management.shop import Project
from tests.settings import SQLITE

TASKS = """
from vtrr_django import get_queue

@get_queue().task
def convert(self):
    print("converted")

@get_queue("triggered").task
def resize(self): ...

get_queue().schedule("nightly", convert, every=86400)
"""
VIEWS = """
from contextlib import nullcontext
from contextvars import ContextVar
from shop.tasks import convert

request_id, urlpatterns = ContextVar("request_id"), []

def lookup(*arguments): ...
"""
CELERY = "import celery; app = celery.Celery(broker='memory://'); app.finalize()"


def make_project(folder, path="shop.views.lookup"):
    queue = dict.fromkeys(
        ["SHARES", "PARTITION_LIMIT", "PARTITION_RATE", "PARTITION_BACKLOG"], path
    )
    vtrr = dict.fromkeys(["REQUEST_TENANT", "REDACT", "TENANT_NAMES"], path) | {
        "TENANT_SCOPE": "shop.views.nullcontext",
        "CONTEXT": ["shop.views.request_id"],
        "QUEUES": {"default": queue, "triggered": {"CELERY_QUEUE": "images", "TIME_LIMIT": 7}},
    }
    return Project(
        folder,
        {"tasks": CELERY + TASKS, "views": VIEWS},
        DATABASES={"default": SQLITE | {"NAME": "db.sqlite3"}},
        ROOT_URLCONF="shop.views",
        VTRR=vtrr,
    )


def test_declaring_a_task_imports_none_of_them(tmp_path):
    code = (
        "import sys; from shop.tasks import app; "
        "print('shop.views' in sys.modules, app.tasks['shop.tasks.resize'].time_limit)"
    )
    assert "False 7" in make_project(tmp_path).manage("shell", "-c", code)


@pytest.mark.extended
def test_the_commands_work(tmp_path):
    project = make_project(tmp_path)
    project.manage("check")
    project.manage("migrate")
    project.manage("shell", "-c", "from shop.views import convert; convert.queue('acme', [{}])")
    assert "converted" in project.manage("vtrr_worker", "--burst")


@pytest.mark.extended
def test_a_wrong_path_is_reported(tmp_path):
    output = make_project(tmp_path, "shop.views.typo").manage("check", status=1)
    assert "(vtrr.E001) VTRR['REQUEST_TENANT']: Could not import 'shop.views.typo'" in output
    assert "Traceback" not in output
