"""django-multitenant's current tenant in async tasks, with the real library."""

import pytest

from tests import services
from tests.docs.project import python

pytestmark = [pytest.mark.documents, pytest.mark.extended]

FILES = {
    "settings.py": """
INSTALLED_APPS = ["vtrr_django", "shop"]
DATABASES = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}}
DEFAULT_AUTO_FIELD = "django.db.models.BigAutoField"
SILENCED_SYSTEM_CHECKS = ["vtrr.W001"]
TASKS = {"default": {"BACKEND": "vtrr_django.backend.FairBackend"}}
VTRR = {"QUEUES": {"default": {"RETRY": None}}, "TENANT_SCOPE": "shop.scopes.as_store"}
""",
    "shop/__init__.py": "",
    "shop/models.py": """
from django.db import models
from django_multitenant.models import TenantModel

class Store(TenantModel):
    tenant_id = "id"

class Product(TenantModel):
    store = models.ForeignKey(Store, models.CASCADE)
    is_sold = models.BooleanField(default=False)
    tenant_id = "store_id"
""",
    "shop/scopes.py": """
from contextlib import contextmanager
from django_multitenant.utils import set_current_tenant, unset_current_tenant
from shop.models import Store

@contextmanager
def as_store(key):
    set_current_tenant(Store.objects.get(pk=key))
    try:
        yield
    finally:
        unset_current_tenant()
""",
    "shop/tasks.py": """
import asyncio
from asgiref.sync import sync_to_async
from django_multitenant.utils import get_current_tenant, set_current_tenant
from shop.models import Product, Store
from vtrr_django import get_queue
from vtrr_django.backend.compat import DEFAULT

def sell():
    Product.objects.update(is_sold=True)

@get_queue().task
def sell_sync(self):
    sell()

@get_queue().task
async def sell_async(self):
    await Product.objects.aupdate(is_sold=True)
    await sync_to_async(sell)()
    await asyncio.to_thread(sell)
    await asyncio.get_running_loop().run_in_executor(None, sell)

@DEFAULT.base.task
async def sell_django():
    await Product.objects.aupdate(is_sold=True)

@DEFAULT.base.task
async def sell_in(key):
    assert get_current_tenant() is None
    set_current_tenant(await Store.objects.aget(pk=key))
    await Product.objects.aupdate(is_sold=True)

arrived = []

@get_queue().task
async def sell_together(self, key):
    arrived.append(key)
    async with asyncio.timeout(20):
        while len(arrived) < 2:
            await asyncio.sleep(0.01)
    assert get_current_tenant().pk == key
    await Product.objects.aupdate(is_sold=True)
""",
}
SCRIPT = """
from django.core.management import call_command
from shop.models import Product, Store
from shop.tasks import *
from vtrr_django import tenant
from vtrr_django.models import FailedJob

call_command("migrate", run_syncdb=True, verbosity=0)
for key in (1, 2, 3):
    Store.objects.bulk_create([Store(pk=key)])
    Product.objects.bulk_create([Product(store_id=key)])
{enqueue}
call_command("vtrr_worker", burst=True, concurrency={concurrency}, verbosity=0)
print("Sold:", sorted(Product.objects.filter(is_sold=True).values_list("store_id", flat=True)))
print("Failed:", list(FailedJob.objects.values_list("reason", flat=True)))
"""
THREAD_LOCAL = """
import contextvars
from vtrr_django.testing import run_jobs

set_current_tenant(store := Store.objects.get(pk=1))
sell_django.enqueue()
run_jobs("default")
assert contextvars.Context().run(get_current_tenant) is store
context = contextvars.copy_context()
context.run(set_current_tenant, None)
assert get_current_tenant() is None
"""
SHARED_LOOP = "VTRR['QUEUES']['default']['EVENT_LOOP'] = 'shared'"
TURNED_OFF = "TENANT_USE_ASGIREF = False"


@pytest.fixture
def run(tmp_path):
    services.need_installed("django_multitenant")
    (tmp_path / "shop").mkdir()

    def run(enqueue, setting="", concurrency=1, files=None):
        for name, code in (FILES | (files or {})).items():
            (tmp_path / name).write_text(code)
        (tmp_path / "settings.py").write_text(FILES["settings.py"] + setting)
        (tmp_path / "script.py").write_text(SCRIPT.format(enqueue=enqueue, concurrency=concurrency))
        command = ("shell", "-v0", "-c", "import script", "--settings=settings")
        return python(tmp_path, "-m", "django", *command)

    return run


@pytest.mark.parametrize("setting", ["", SHARED_LOOP, "TENANT_USE_ASGIREF = True"])
def test_an_async_task_only_changes_its_tenants_rows(run, setting):
    assert "Sold: [2]\nFailed: []" in run("sell_async.enqueue(partition_key=2)", setting)


def test_djangos_async_tasks_have_the_tenant_too(run):
    assert "Sold: [2]\nFailed: []" in run("with tenant(2): sell_django.enqueue()")


def test_the_library_may_be_imported_before_this_app(run):
    setting = "INSTALLED_APPS.reverse()"
    files = {"shop/__init__.py": "import django_multitenant.utils"}
    output = run("sell_async.enqueue(partition_key=2)", setting, files=files)
    assert "Sold: [2]\nFailed: []" in output


def test_tasks_that_share_a_loop_keep_their_own_tenants(run):
    enqueue = "for key in (1, 3): sell_together.enqueue(key, partition_key=key)"
    assert "Sold: [1, 3]\nFailed: []" in run(enqueue, SHARED_LOOP, concurrency=2)


def test_a_tenant_that_a_task_sets_ends_with_the_task(run):
    enqueue = "sell_in.enqueue(1); sell_in.enqueue(3)"
    assert "Sold: [1, 3]\nFailed: []" in run(enqueue, SHARED_LOOP)


@pytest.mark.parametrize("loop", ["", SHARED_LOOP])
def test_an_async_task_is_refused_if_the_project_wants_thread_locals(run, loop):
    enqueue = "sell_async.enqueue(partition_key=2); sell_sync.enqueue(partition_key=3)"
    output = run(enqueue, f"{TURNED_OFF}\n{loop}")
    assert 'Sold: [3]\nFailed: ["ConfigurationError' in output
    assert TURNED_OFF in output


def test_an_async_task_without_a_tenant_is_not_refused(run):
    assert "Sold: [1, 2, 3]\nFailed: []" in run("sell_django.enqueue()", TURNED_OFF)


def test_the_tenant_stays_thread_local_outside_async_tasks(run):
    assert "Sold: [1]\nFailed: []" in run(THREAD_LOCAL)
