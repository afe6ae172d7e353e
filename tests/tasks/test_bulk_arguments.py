"""``task.queue()`` takes a tenant and the jobs, or only the jobs."""

import pytest
from asgiref.sync import async_to_sync

from tests.errors import invalid
from vtrr_django import tenant

pytestmark = pytest.mark.stores("sqlite")


@pytest.fixture
def task(make_queue):
    return make_queue().task(name="echo")(lambda self, number: number)


@pytest.fixture(params=["sync", "async"])
def enqueue(request, task):
    return task.queue if request.param == "sync" else async_to_sync(task.aqueue)


@pytest.mark.parametrize("kind", [list, iter])
def test_the_jobs_alone_are_for_the_current_tenant(task, enqueue, kind):
    with tenant("acme"):
        ids = enqueue(kind([{"args": [1]}, {"args": [2]}]))
    jobs = [(job.partition_key, job.args) for job in map(task.owner.find, ids)]
    assert jobs == [("acme", [1]), ("acme", [2])]


def test_the_error_names_the_missing_argument(enqueue):
    with pytest.raises(TypeError, match="has no tenant"):
        enqueue([{"args": [1]}])
    with invalid("tasks"):
        enqueue("acme")
