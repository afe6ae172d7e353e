"""The limits on the number of items in one call, and on their total size."""

from dataclasses import dataclass

import pytest
from asgiref.sync import async_to_sync

from tests.client.fakes import FakeApi
from tests.errors import invalid
from tests.oversized import endless
from vtrr_django.client import Liteworks
from vtrr_django.domain import chunks as batches

pytestmark = pytest.mark.stores("sqlite")


@dataclass
class Note:
    text: str


@pytest.fixture
def queue(make_queue, monkeypatch):
    monkeypatch.setattr(batches, "MAX_ITEMS", 20)
    monkeypatch.setattr(batches, "MAX_TOTAL_BYTES", 5000)
    return make_queue()


@pytest.fixture
def task(queue):
    return queue.task(lambda self, text="": None)


@pytest.fixture(params=["queue", "aqueue", "local", "remote"])
def bulk(request, queue, task):
    """A function that enqueues a job for each text, and the name of its argument."""
    if request.param in ("queue", "aqueue"):
        call = task.queue if request.param == "queue" else async_to_sync(task.aqueue)
        return lambda texts: call("a", ({"args": [text]} for text in texts)), "tasks"
    publisher = Liteworks(queue.name) if request.param == "local" else FakeApi().queue()
    return lambda texts: publisher.publish_many(map(Note, texts)), "messages"


def test_the_number_of_jobs_is_limited(queue, bulk):
    enqueue, name = bulk
    with invalid(name):
        enqueue(endless(""))
    assert queue.depth().ready == 0
    assert len(enqueue([""] * 20)) == 20


def test_the_total_size_is_limited(queue, bulk):
    enqueue, name = bulk
    with invalid(name):
        enqueue(["x" * 1000] * 10)
    assert queue.depth().ready == 0
    assert enqueue(["x" * 6000]), "MAX_PAYLOAD_BYTES alone limits a single job"


@pytest.mark.parametrize(("text", "most"), [("", 20), ("x" * 1000, 4)])
def test_a_batch_block_has_the_limits_of_one_call(queue, task, text, most):
    with queue.batch(partition_key="a") as batch:
        for _ in range(most):
            task.enqueue(text)
        with invalid("batch"):
            task.enqueue(text)
    assert queue.find_batch(batch.id).total == most


def test_reading_stops_at_an_oversized_job(task):
    with invalid("tasks[0]"):
        task.queue("a", endless({"args": ["x" * 2_000_000]}))


@pytest.mark.parametrize("method", ["cancel", "requeue", "discard", "copy"])
def test_the_number_of_ids_is_limited(queue, method):
    with invalid("ids"):
        getattr(queue, method)(endless("same"))


def test_a_retry_does_not_read_endless_arguments(queue):
    task = queue.task(lambda self: self.retry(args=endless(1)))
    with invalid("retry.args"):
        task()
