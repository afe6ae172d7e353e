"""Which jobs record the rows that they load, in a real project."""

import pytest

from tests.management.shop import Project

pytestmark = pytest.mark.extended

TASKS = """
from django.db.models import QuerySet
from vtrr_django import get_queue

@get_queue().task
def plain(self):
    print("Wrapped:", hasattr(QuerySet._fetch_all, "__wrapped__"))

@get_queue().task
def delegating(self):
    from shop import services
    services.rename(self)

@get_queue().task
def looping(self):
    for _ in self.iterate("letters", "ab"):
        pass
"""
SERVICES = """
from vtrr_django.models import ScheduleState

def rename(job):
    ScheduleState.objects.create(zones=["stored"], handled_until=0)
    [row] = rows = ScheduleState.objects.all()
    row.zones = ["changed"]
    job.step("log", int)
    for row in job.iterate("rows", rows):
        print("Name:", *row.zones)
"""


def output_of(folder, task, **modules):
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": str(folder / "db.sqlite3")}
    project = Project(folder, {"tasks": TASKS, **modules}, DATABASES={"default": database})
    project.manage("migrate")
    project.manage("shell", "-c", f"from shop.tasks import *; {task}.enqueue(partition_key='a')")
    return project.manage("vtrr_worker", "--burst")


def test_a_job_that_cannot_reach_a_loop_leaves_django_alone(tmp_path):
    assert "Wrapped: False" in output_of(tmp_path, "plain")


def test_a_loop_in_a_module_that_the_task_imports_late_gets_a_record(tmp_path):
    assert "Name: changed" in output_of(tmp_path, "delegating", services=SERVICES)
