"""Declaring locks, and using them in a project's tests."""

from dataclasses import dataclass
from uuid import UUID

import pytest
from django.test import override_settings

from tests.backend.tasks import FAIR, framework
from tests.errors import invalid
from tests.queues.locks.helpers import put
from vtrr_django import get_queue, tenant
from vtrr_django.backend import fair_task
from vtrr_django.domain.job.locks import stored_lock
from vtrr_django.testing import assert_enqueued, run_jobs

pytestmark = [
    pytest.mark.stores("sqlite"),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]
TASKS = {"default": FAIR | {"QUEUES": []}}


def edit(pk, page=1, *more, lock=None):
    pass


with override_settings(TASKS=TASKS):

    @fair_task(lock="document/{pk}", ordered=True, takes_context=True)
    def django_edit(context, pk):
        pass


@dataclass
class Edit:
    pk: UUID


@pytest.fixture(autouse=True)
def _tenant(settings):
    settings.TASKS = TASKS
    with tenant("a"):
        yield


def lock(queue, job_id):
    return stored_lock(queue.job(job_id).payload)


@pytest.mark.parametrize(
    ("options", "path"),
    [
        *(({"lock": text}, "lock") for text in ("{id}", "{}", "{0}", "{pk", "{pk.id}", "{pk!r}")),
        *(({"lock": text}, "lock") for text in ("{pk:>9}", "{more}", "", True, edit)),
        ({"lock": "x", "lock_limit": 0}, "lock_limit"),
        ({"lock": "x", "lock_limit": 2, "ordered": True}, "lock_limit"),
        ({"lock": "x", "ordered": "no"}, "ordered"),
        ({"lock_limit": 2}, "lock_limit"),
        ({"ordered": True}, "ordered"),
    ],
)
def test_a_mistake_fails_at_import(queue, options, path):
    with invalid(path):
        queue.task(edit, bind=False, **options)
    with pytest.raises(framework.InvalidTask, match=f"^{path}:"):
        fair_task(edit, queue_name=queue.name, **options)


def test_the_name_comes_from_the_arguments(queue):
    task = queue.task(edit, bind=False, lock="{{doc}}/{pk}/{page}", lock_limit=2)
    same = [task.enqueue(7), task.enqueue("7", 1, 2), task.enqueue(page=1, pk=7, lock="own")]
    assert {lock(queue, job_id) for job_id in same} == {("{doc}/7/1", 2, False)}
    assert lock(queue, task.enqueue("{page}")).name == "{doc}/{page}/1"
    assert lock(queue, task.using(lock="{pk}").enqueue(None)) == ("{pk}", 2, False)


def test_a_handlers_name_comes_from_its_message(queue):
    @queue.handler(lock="document/{pk}")
    def handle(message: Edit):
        pass

    assert lock(queue, queue.publish(Edit(pk := UUID(int=7)))).name == f"document/{pk}"


def test_a_django_task_has_the_same_rules(queue):
    task = django_edit.using(queue_name=queue.name)
    assert lock(queue, task.enqueue(7).id) == ("document/7", 1, True)
    assert lock(queue, task.using(lock="{pk").using(weight=2).enqueue(7).id).name == "{pk"


@pytest.mark.parametrize("value", [None, True, 1.0, [1], "x" * 2000])
def test_an_unsuitable_argument_stores_nothing(queue, value):
    task = queue.task(edit, bind=False, lock="document/{pk}")
    with invalid("tasks[1].lock"):
        task.queue(tasks=[{"args": [1]}, {"args": [value]}])
    assert queue.partitions() == []


def test_assert_enqueued_finds_held_jobs_by_their_lock(queue):
    task = queue.task(edit, bind=False, lock="document/{pk}")
    task.queue(tasks=[{"args": [pk]} for pk in (1, 1, 2)])
    assert len(assert_enqueued(task.using(lock="document/1"))) == 2


def test_skipping_delays_leaves_jobs_that_wait_for_another_queue(queues):
    queue, other = queues
    put(other, "A")
    queue.task(edit, bind=False, lock="x").enqueue(1)
    assert run_jobs(queue, skip_delays=True).jobs == 0


@pytest.mark.django_db
def test_locks_work_in_a_transaction_that_never_commits(isolated_queues):
    queue, ran = get_queue(), []
    task = queue.task(lambda self, n: ran.append(n), name="locked", lock="x", lock_limit=2)
    try:
        task.queue(tasks=[{"args": [number]} for number in range(5)])
        assert queue.depth().ready == 2
        assert (run_jobs().jobs, ran) == (5, [0, 1, 2, 3, 4])
    finally:
        del queue.runnables["locked"]
