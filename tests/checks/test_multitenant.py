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
VTRR = {"QUEUES": {"default": {}}, "TENANT_SCOPE": "shop.scopes.as_store"}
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
from django.utils import timezone
from django_multitenant import utils
from django_multitenant.utils import set_current_tenant as select
from shop.models import Store

@contextmanager
def as_store(key):
    utils.set_current_tenant(Store.objects.get(pk=key))
    try:
        yield
    finally:
        utils.unset_current_tenant()

class AsStore:
    def __init__(self, key):
        self.store = Store.objects.get(pk=key)

    def __enter__(self):
        select(self.store)

    def __exit__(self, *exception):
        select(None)

def indirectly(key):
    return AsStore(key)

def in_time_zone(key):
    return timezone.override("Europe/Paris")
""",
    "shop/tasks.py": """
from shop.models import Product
from vtrr_django import get_queue

@get_queue().task
async def sell_all(self):
    await Product.objects.aupdate(is_sold=True)
""",
}
SYNC_TASK = """
from vtrr_django import get_queue

@get_queue().task
def sell_all(self): pass
"""
DJANGO_TASK = """
from django.tasks import task

@task
async def sell_all(): pass
"""
ENQUEUE = """
from shop.models import Product, Store
from shop.tasks import sell_all
for key in (1, 2, 3):
    Store.objects.bulk_create([Store(pk=key)])
    Product.objects.bulk_create([Product(store_id=key)])
sell_all.enqueue(partition_key=2)
"""
PRINT_SOLD = """
from shop.models import Product
print(sorted(Product.objects.filter(is_sold=True).values_list("store_id", flat=True)))
"""
FIX = "TENANT_USE_ASGIREF = True"


@pytest.fixture
def manage(tmp_path):
    services.need_installed("django_multitenant")
    (tmp_path / "shop").mkdir()
    for name, code in FILES.items():
        (tmp_path / name).write_text(code)
    return lambda *command: python(tmp_path, "-m", "django", *command, "--settings=settings")


def add_setting(folder, line):
    with (folder / "settings.py").open("a") as file:
        file.write(f"{line}\n")


@pytest.mark.parametrize("loop", ["job", "shared"])
@pytest.mark.parametrize(("setting", "sold"), [("", [1, 2, 3]), (FIX, [2])])
def test_it_warns_if_an_async_task_changes_other_tenants(manage, tmp_path, loop, setting, sold):
    add_setting(tmp_path, f"VTRR['QUEUES']['default']['EVENT_LOOP'] = {loop!r}\n{setting}")
    manage("migrate", "--run-syncdb")
    manage("shell", "-c", ENQUEUE)
    output = manage("vtrr_worker", "--burst")
    assert manage("shell", "-v0", "-c", PRINT_SOLD) == f"{sold}\n", output

    output = manage("check")
    for text in ("vtrr.W034", "shop.tasks.sell_all", FIX):
        assert (text in output) == (sold != [2]), output


def test_it_follows_the_scope_to_its_helpers(manage, tmp_path):
    add_setting(tmp_path, "VTRR['TENANT_SCOPE'] = 'shop.scopes.indirectly'")
    assert "vtrr.W034" in manage("check")


def test_it_finds_djangos_tasks(manage, tmp_path):
    (tmp_path / "shop/tasks.py").write_text(DJANGO_TASK)
    assert "vtrr.W034" in manage("check")


def test_sync_tasks_get_no_warning(manage, tmp_path):
    (tmp_path / "shop/tasks.py").write_text(SYNC_TASK)
    assert "no issues" in manage("check")


@pytest.mark.parametrize("scope", [None, "shop.scopes.in_time_zone"])
def test_there_is_no_warning_unless_the_scope_sets_the_tenant(manage, tmp_path, scope):
    add_setting(tmp_path, f"VTRR['TENANT_SCOPE'] = {scope!r}")
    assert "no issues" in manage("check")
