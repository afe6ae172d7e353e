"""ORM caches must not serve our tables, but must keep serving the project's."""

import pytest
from django.db import connections

from tests import services
from tests.management.shop import Project

pytestmark = [pytest.mark.extended, pytest.mark.stores("postgres")]

TASKS = """
from vtrr_django import get_queue

queue = get_queue()

@queue.task
def member(self):
    for number in range(3):
        self.step(f"step {number}", print, "Ran step", number)
        if self.request.retries == number:
            self.retry(countdown=0)

@queue.task
def done(self, summary):
    print("Called back")
"""
RUN = """
from django.contrib.contenttypes.models import ContentType
from django.db import connection, reset_queries
from shop.tasks import *
from vtrr_django import tenant
from vtrr_django.models import CompletedJob

with tenant("acme"), queue.batch(then=done):
    member.enqueue()
print("Completed", CompletedJob.objects.count())
for _ in range(2):
    queue.worker(burst=True).run()
print("Completed", CompletedJob.objects.count())
reset_queries()
for _ in range(2):
    ContentType.objects.count()
print("Queries", len(connection.queries))
"""


@pytest.mark.parametrize("app", ["cachalot", "cacheops"])
def test_steps_run_once_and_a_batch_calls_back(store, tmp_path, disposable_redis, app):
    services.need_installed(app)
    name = connections[store.alias].settings_dict["NAME"]
    project = Project(
        tmp_path,
        {"tasks": TASKS},
        DEBUG=True,
        INSTALLED_APPS=[app, "django.contrib.contenttypes", "vtrr_django", "shop"],
        DATABASES={"default": services.SERVICES["postgres"].settings() | {"NAME": name}},
        CACHEOPS={"*.*": {"ops": "all", "timeout": 3600}},
        CACHEOPS_REDIS=disposable_redis.url(),
    )
    assert project.manage("shell", "-v0", "-c", RUN).splitlines()[:7] == [
        "Completed 0",
        *(f"Ran step {number}" for number in range(3)),
        "Called back",
        "Completed 2",
        "Queries 1",
    ]
