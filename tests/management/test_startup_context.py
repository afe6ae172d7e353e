"""A job computes what ``manage.py shell`` computes from the same settings, on every runner."""

import pytest

from tests import launcher
from tests.management.shop import Project
from tests.migrated import migrated_database
from tests.settings import SQLITE

pytestmark = pytest.mark.extended

STATE = """
import decimal, os
from contextvars import ContextVar
from asgiref.local import Local
from django.urls import reverse, set_script_prefix
from django.utils import timezone

region, tags, imported, local = ContextVar("a"), ContextVar("b"), ContextVar("c"), Local()

def report(label):
    zone, third = timezone.get_current_timezone_name(), decimal.Decimal(1) / 3
    seen = reverse("invoice"), zone, third, region.get(None), tags.get(None), imported.get(None)
    os.write(1, f"{label}: {seen} {getattr(local, 'brand', None)}\\n".encode())

def report_and_change(label):
    report(label)
    set_script_prefix("/other")
    timezone.activate("Asia/Tokyo")
    decimal.getcontext().prec = 1
    region.set("asia")
    tags.get({"all": []})["all"].append("changed")
    local.brand = "other"
"""
APPS = """
import decimal
from django.apps import AppConfig
from django.utils import timezone
from shop import state

class Shop(AppConfig):
    name = "shop"

    def ready(self):
        timezone.activate("Europe/Paris")
        decimal.getcontext().prec = 4
        state.region.set("eu")
        state.tags.set({"all": ["shop"]})
        state.local.brand = "acme"
"""
APP = """
from celery import Celery
app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
"""
TASKS = """
from asgiref.sync import sync_to_async
from vtrr_django import get_queue, signals
from shop import state

state.imported.set(True)

@get_queue().task
def plain(self, label):
    state.report_and_change(label)

@get_queue().task
async def coroutine(self, label):
    state.report(f"{label} loop")
    await sync_to_async(state.report_and_change)(label)

def tenants():
    state.report("schedule")
    return []

def receiver(**kwargs):
    state.report("receiver")

signals.job_finished.connect(receiver)
yearly = get_queue().schedule("yearly", plain, args=[""], cron="@yearly", tenants=tenants)

def enqueue():
    yearly.run_now()
    for number in range(6):
        (coroutine if number % 2 else plain).enqueue(f"job {number}", partition_key="acme")
"""
FAIR_TASKS = """
from shop import app, state

state.imported.set(True)
plain = app.task(state.report_and_change)

def enqueue():
    for number in range(6):
        plain.delay(f"job {number}")
"""
URLS = "from django.urls import path\nurlpatterns = [path('invoices/7/', print, name='invoice')]"
JOBS = [f"job {number}" for number in range(6)]
EVERYTHING = [*JOBS, "job 1 loop", "schedule", "receiver"]


def prepare(folder, modules=(), **settings):
    """Return a project that has jobs, and what its shell computes."""
    project = Project(
        folder,
        {"state": STATE, "apps": APPS, "tasks": TASKS, "urls": URLS, **dict(modules)},
        DATABASES={"default": SQLITE | {"NAME": migrated_database(folder / "db.sqlite3")}},
        FORCE_SCRIPT_NAME="/docs",
        ROOT_URLCONF="shop.urls",
        **settings,
    )
    code = "from shop import state, tasks; tasks.enqueue(); state.report('shell')"
    expected = reports(project.manage("shell", "-c", code))["shell"]
    assert "/docs/invoices/7/" in expected
    return project, expected


def reports(output):
    return dict(line.split(": ", 1) for line in output.splitlines() if "/invoices/7/" in line)


def assert_reports(output, labels, expected):
    found = reports(output)
    assert {label: found.get(label) for label in labels} == dict.fromkeys(labels, expected)


@pytest.mark.parametrize(
    "options",
    ["", "--concurrency=2", "--single-process", "--processes=2 --start-method=fork"],
)
def test_vtrr_worker(tmp_path, options):
    project, expected = prepare(tmp_path)
    output = project.manage("vtrr_worker", "--burst", *options.split())
    assert_reports(output, EVERYTHING, expected)


@pytest.mark.parametrize("run", ["get_queue().worker(burst=True).run", "run_jobs"])
def test_a_thread_of_a_web_server_which_has_no_script_prefix(tmp_path, run):
    _, expected = prepare(tmp_path, {"apps": APPS + "        state.imported.set(True)"})
    code = f"""if True:
        import threading
        from django.core.wsgi import get_wsgi_application
        get_wsgi_application()
        from django.utils import timezone
        from shop import tasks
        from vtrr_django import get_queue
        from vtrr_django.testing import run_jobs
        timezone.activate("America/Lima")  # As a request might.
        thread = threading.Thread(target={run})
        thread.start()
        thread.join()
    """
    env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": tmp_path}
    assert_reports(launcher.run("-c", code, env=env, cwd=tmp_path).out, JOBS, expected)


@pytest.mark.parametrize("pool", ["prefork", "threads"])
@pytest.mark.parametrize("is_fair", [False, True], ids=["triggers", "make_fair"])
def test_celery(tmp_path, disposable_redis, pool, is_fair):
    make_fair = "from vtrr_django.contrib.celery import make_fair\nmake_fair(app, tenant=%s)"
    fair = {"__init__": APP + make_fair % "lambda *args, **kwargs: 'acme'", "tasks": FAIR_TASKS}
    _, expected = prepare(
        tmp_path,
        fair if is_fair else {"__init__": APP},
        CELERY_BROKER_URL=disposable_redis.url(),
        VTRR={"QUEUES": {"default": {} if is_fair else {"CELERY_QUEUE": "celery"}}},
    )
    labels = JOBS if is_fair else EVERYTHING
    command = f"-m celery -A shop worker -P {pool} -c 2 --without-mingle"
    env = {"DJANGO_SETTINGS_MODULE": "shop.settings", "PYTHONPATH": tmp_path}
    with launcher.start(*command.split(), env=env, cwd=tmp_path) as worker:
        for label in labels:
            worker.wait_for(f"{label}: ")
        assert_reports(worker.out, labels, expected)
