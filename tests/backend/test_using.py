"""The ``using()`` function, on tasks that were declared for another backend."""

from dataclasses import dataclass
from datetime import timedelta

import pytest
from asgiref.sync import async_to_sync

from tests import services
from tests.backend import tasks
from tests.backend.helpers import get_result, work
from tests.backend.tasks import framework
from vtrr_django import current_tenant
from vtrr_django.backend import using


@pytest.mark.stores("sqlite")
def test_the_options_are_stored_and_restored(queue):
    options = {"partition_key": 42, "weight": 3, "msg_id": "m", "atomic": True, "priority": 5}
    task = using(tasks.foreign, backend="default", queue_name=queue.name, **options)
    result, later = task.enqueue(), using(task, msg_id="n", run_after=timedelta(hours=1)).enqueue()
    work(queue, result, later)
    assert (result.return_value, later.status) == ("42", "READY")
    assert get_result(result.id).task == task
    assert (task.weight, task.msg_id, task.atomic, task.priority) == (3, "m", True, 5)


@pytest.mark.documents
@pytest.mark.extended
def test_run_after_cannot_be_nat():
    pandas = services.need_package("pandas")
    with pytest.raises(Exception, match=r"run_after: Must be .*, not NaT"):
        using(tasks.foreign, run_after=pandas.NaT)


def test_the_immediate_backend_runs_the_task_as_its_tenant():
    task = using(tasks.foreign, partition_key="acme", weight=2)
    assert task.enqueue().return_value == "acme"
    assert async_to_sync(task.aenqueue)().return_value == "acme"
    assert current_tenant() is None


def test_the_dummy_backend_records_the_options(settings):
    settings.TASKS = {"immediate": {"BACKEND": f"{framework.package}.backends.dummy.DummyBackend"}}
    result = using(tasks.foreign, partition_key="acme", run_after=timedelta(hours=1)).enqueue()
    assert (result.task.partition_key, result.status) == ("acme", "READY")


def test_another_backends_task_class_is_kept():
    @dataclass(frozen=True, slots=True, kw_only=True)
    class RegionalTask(framework.base.Task):
        region: str

    fields = {"priority": 0, "backend": "immediate", "queue_name": "default", "run_after": None}
    task = using(RegionalTask(func=tasks.plain_function, region="eu", **fields), weight=2)
    assert (isinstance(task, RegionalTask), task.region, task.weight) == (True, "eu", 2)


def test_mistakes():
    with pytest.raises(framework.InvalidTask, match="weight"):
        using(tasks.foreign, weight=0)
    with pytest.raises(TypeError, match="wieght"):
        using(tasks.foreign, wieght=2)
    with pytest.raises(TypeError, match="@task"):
        using(tasks.undecorated, weight=2)


@pytest.mark.stores("sqlite")
def test_a_unique_task_returns_the_waiting_result(queue):
    task = using(tasks.foreign, backend="default", queue_name=queue.name, unique="until_started")
    first = task.enqueue()
    assert task.enqueue().id == using(task, debounce=5).enqueue().id == first.id
    work(queue, first)
    assert task.enqueue().id != first.id
    assert get_result(first.id).task.msg_id is None
