"""Celery knows every kind of task, whenever and by whichever app its module is imported."""

import json

import pytest

from tests import launcher
from tests.management.shop import Project

pytestmark = pytest.mark.extended

TASKS = """
import dataclasses, fakeredis
from shop.celery import app
from vtrr_django import get_queue
from vtrr_django.contrib.celery import VTRRQueue

@get_queue("tasks").task
def resize(self): pass

@dataclasses.dataclass
class Mail: pass

@get_queue("handlers").handler
def send(message: Mail): pass

old = VTRRQueue(fakeredis.FakeRedis(), app, name="old", reclaim_interval=5)

@old.task
def parse(self): pass

get_queue("tasks").schedule("nightly", resize, every=86400, partition_key="a")
"""

CELERY = """
from celery import Celery
app = Celery("shop", broker="memory://")
app.autodiscover_tasks()
"""

READY = """
from django.apps import AppConfig

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        import shop.tasks
"""

# These are the steps with which a worker and beat start.
START = """
import json
from shop.celery import app
from vtrr_django import get_queue
app.loader.import_default_modules()
app.finalize()
found = app.tasks, app.conf.beat_schedule, get_queue("tasks").schedules
print(json.dumps(list(map(list, found))))
"""

IMPORTERS = {
    "autodiscovery": {},
    "ready": {"apps": READY},
    "ready_after_finalize": {"apps": READY, "celery": CELERY + "app.finalize()"},
    "models": {"models": "import shop.tasks"},
    "admin": {"admin": "import shop.tasks"},
}
ADMIN = ["django.contrib.auth", "django.contrib.contenttypes", "django.contrib.admin"]


@pytest.mark.parametrize("importer", IMPORTERS)
@pytest.mark.parametrize("order", [1, -1], ids=["ours_first", "ours_last"])
def test_a_worker_has_all_tasks(tmp_path, importer, order):
    queues = {name: {"CELERY_QUEUE": name} for name in ("tasks", "handlers", "django")}
    Project(
        tmp_path,
        {"tasks": TASKS, "celery": CELERY, **IMPORTERS[importer]},
        INSTALLED_APPS=["vtrr_django", "shop", *ADMIN][::order],
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        VTRR={"QUEUES": queues},
        TASKS={"default": {"BACKEND": "vtrr_django.backend.FairBackend", "QUEUES": ["django"]}},
    )
    env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "CELERY_SKIP_CHECKS": "1"}
    ended = launcher.run("-c", START, env=env | {"PYTHONPATH": tmp_path}, cwd=tmp_path)
    assert ended.status == 0, ended.err

    tasks, periodic, schedules = json.loads(ended.out)
    reclaims = {f"vtrr_queue.reclaim.{name}" for name in (*queues, "old")}
    own = {"shop.tasks.resize", "Mail", "shop.tasks.parse", "vtrr_queue.enqueue"}
    assert own | reclaims | {"vtrr_queue.trigger.django"} <= set(tasks)
    assert (set(periodic), schedules) == (reclaims, ["nightly"])
