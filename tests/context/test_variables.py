"""Context variables reach a job, however it is enqueued."""

import asyncio
import uuid
from contextvars import ContextVar
from functools import partial

import pytest
from asgiref.sync import async_to_sync
from django.contrib.auth.models import User
from django.db import transaction

from tests.runners.project.jobs import using_value
from vtrr_django import ValidationError
from vtrr_django.testing import isolate_queues, run_jobs

pytestmark = pytest.mark.stores("sqlite")

request_id = ContextVar("request_id", default="none")
request = partial(using_value, request_id)


@pytest.fixture
def queue(carrying):
    return carrying(f"{__name__}.request_id")


@pytest.fixture
def seen():
    return []


@pytest.fixture
def note(queue, seen):
    return queue.task(name="note")(lambda self: seen.append(request_id.get()))


def work(queue):
    return queue.worker(burst=True, concurrency=1).run()


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_a_job_has_its_own_value_with_its_type_or_the_default(queue, note, seen):
    with request(first := uuid.uuid4()):
        note.enqueue(partition_key="a")
    note.enqueue(partition_key="a")
    with request(0):
        note.enqueue(partition_key="a")
    work(queue)
    assert seen == [first, "none", 0]


def test_a_job_does_not_inherit_from_the_code_that_runs_it(carrying, seen):
    """Eager Celery queues also run other requests' jobs in the caller's thread."""
    no_default = ContextVar("no_default")
    queue = carrying(request_id, no_default)
    with isolate_queues():
        task = queue.task(lambda self: seen.append((request_id.get(), no_default.get(None))))
        task.enqueue(partition_key="a")
        with request("caller"), using_value(no_default, "caller"):
            run_jobs(queue)
            assert request_id.get() == "caller"
    assert seen == [("none", None)]


def test_async_jobs_pass_the_context_to_their_jobs(queue, note, seen):
    @queue.task
    async def parent(self):
        await note.aenqueue()
        request_id.set(f"{request_id.get()} changed")
        await note.aenqueue()

    async def view(name):
        request_id.set(name)
        await asyncio.sleep(0)
        await parent.aenqueue(partition_key=name)

    async def serve():
        await asyncio.gather(view("a"), view("b"))

    async_to_sync(serve)()
    work(queue)
    assert sorted(seen) == ["a", "a changed", "b", "b changed"]


@pytest.mark.stores("redis")
def test_the_context_is_captured_before_the_commit(queue, note, seen):
    with request("at the commit"), transaction.atomic(), request(["at the call"]):
        note.enqueue(partition_key="a")
        request_id.get().append("later")
        assert queue.depth().ready == 0
    work(queue)
    assert seen == [["at the call"]]


@pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
def test_a_repeated_id_keeps_the_first_context(queue, note, seen):
    def enqueue(value):
        with request(value):
            assert note.enqueue(partition_key="a", id="order-1") == "order-1"

    with transaction.atomic():
        enqueue("first")
        enqueue("in the same transaction")
    enqueue("while it waits")
    work(queue)
    enqueue("after it has finished")
    work(queue)
    assert seen == ["first"]


@pytest.mark.stores("sqlite", "redis")
def test_a_requeued_job_keeps_its_context(queue, seen):
    task = queue.task(lambda self: seen.append(request_id.get()) or 1 / 0)
    with request("first"):
        job_id = task.enqueue(partition_key="a")
    work(queue)
    with request("the admin's"):
        queue.requeue([job_id])
    work(queue)
    assert seen == ["first", "first"]


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (User(pk=1), r"context\.request_id: Cannot store a [\w.]+\.User .* primary key"),
        ("x" * 70_000, "context: Must not exceed 65,536 bytes"),
    ],
    ids=["model", "huge"],
)
def test_a_value_that_cannot_be_stored_fails_the_enqueue(queue, note, value, message):
    with request(value), pytest.raises(ValidationError, match=message):
        note.enqueue(partition_key="a")
    assert queue.depth().ready == 0


def test_a_worker_ignores_values_that_its_settings_do_not_list(queue, note, seen, settings):
    with request("stored"):
        note.enqueue(partition_key="a")
    settings.VTRR = settings.VTRR | {"CONTEXT": []}
    work(queue)
    assert seen == ["none"]
