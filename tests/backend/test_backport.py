"""The django-tasks backport next to Django 6's own framework, and versions that are too old."""

import django
import django_tasks
import pytest
from django.core import checks
from django_tasks.base import Task, TaskError
from django_tasks.exceptions import InvalidTaskError, TaskResultDoesNotExist

from tests import launcher
from tests.backend import backport_tasks, tasks
from tests.backend.helpers import get_result, on, work
from vtrr_django.backend import using
from vtrr_django.backend.compat import get_framework
from vtrr_django.testing import assert_enqueued

sqlite = pytest.mark.stores("sqlite")
django_6 = pytest.mark.skipif(django.VERSION < (6, 0), reason="Django 5.2 has only the backport")
backport = get_framework("django_tasks")

OLD_BACKPORT = """
import django, django_tasks
from django.conf import settings
from django.core.checks import run_checks
django_tasks.__version__ = "0.9.0"
settings.configure(
    INSTALLED_APPS=["vtrr_django"],
    TASKS={"default": {"BACKEND": "vtrr_django.backend.FairBackend"}},
)
django.setup()
print(*(message.msg for message in run_checks() if message.id == "vtrr.W025"))

def work(): ...

try:
    django_tasks.task(work, enqueue_on_commit=None)  # Version 0.9 always passes this option.
except Exception as error:
    print(error)
if django.VERSION >= (6, 0):
    from django.tasks import Task, task
    assert isinstance(task(work), Task)
    assert isinstance(django_tasks.task(work), Task)  # This is how version 0.10 declares it.
"""


@pytest.mark.extended
def test_an_old_backport_names_the_required_version():
    ended = launcher.run("-c", OLD_BACKPORT)
    assert ended.status == 0, ended.err
    assert ended.out.count("requires django-tasks 0.12 or later, but 0.9.0 is installed") == 2


@django_6
@sqlite
def test_each_package_sends_its_own_signals(queue, connect):
    sent = []
    names = ("task_enqueued", "task_started", "task_finished")
    for framework in (backport, tasks.framework):
        for name in names:

            def receiver(task_result, key=(framework.package, name), **_):
                sent.append((*key, task_result.task.name))

            connect(name, receiver, framework)
    for task in (backport_tasks.index, tasks.echo):
        on(queue, task).enqueue()
        work(queue)
    assert sent == [
        *(("django_tasks", name, "index") for name in names),
        *(("django.tasks", name, "echo") for name in names),
    ]


@django_6
@sqlite
def test_the_backports_tasks_have_its_classes(queue):
    task = on(queue, backport_tasks.index, partition_key="acme", weight=2)
    succeeded, failed = task.enqueue(), task.enqueue(fail=True)
    assert_enqueued(task, fail=True, times=1)
    work(queue, succeeded, failed)
    assert isinstance(task, Task)
    assert isinstance(task.get_backend(), django_tasks.BaseTaskBackend)
    assert type(succeeded) is django_tasks.TaskResult
    assert succeeded.status is django_tasks.TaskResultStatus.SUCCESSFUL
    assert (succeeded.return_value, succeeded.task) == (True, task)
    assert [type(error) for error in failed.errors] == [TaskError]
    assert task.get_result(failed.id) == get_result(failed.id) == failed


@django_6
@sqlite
def test_the_backports_tasks_raise_its_exceptions(queue):
    task = on(queue, backport_tasks.index)
    for options in ({"weight": 0}, {"priority": 101}):
        with pytest.raises(InvalidTaskError):
            task.using(**options)
    result = task.enqueue()
    queue.cancel(result.id)
    with pytest.raises(TaskResultDoesNotExist):
        result.refresh()


@django_6
@sqlite
def test_the_default_backend_can_be_the_backports(queue, settings):
    settings.TASKS = {"default": backport_tasks.IMMEDIATE, "fair": tasks.FAIR}
    task = on(queue, backport_tasks.purge, backend="fair")
    results = [task.enqueue(), using(task, partition_key="acme").enqueue()]
    work(queue, *results)
    assert [result.return_value for result in results] == ["purged"] * 2
    assert task.get_result(results[1].id).task.partition_key == "acme"


@django_6
def test_a_backend_is_checked_once(settings):
    settings.INSTALLED_APPS = [*settings.INSTALLED_APPS, "django_tasks"]
    settings.TASKS = {"default": tasks.FAIR | {"QUEUES": None}}
    assert [message.id for message in checks.run_checks(databases=[])].count("vtrr.E019") == 1
