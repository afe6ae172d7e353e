"""A bulk enqueue refuses a ``msg_id`` that would drop all of its jobs but the first."""

from dataclasses import dataclass

import pytest
from asgiref.sync import async_to_sync

from tests.errors import invalid

pytestmark = pytest.mark.stores("sqlite")


@dataclass
class Note:
    text: str


def test_publish_many(make_queue):
    queue = make_queue()
    with invalid("msg_id"):
        queue.publish_many([Note("a"), Note("b")], msg_id="m")
    others = [(Note("b"), {"partition_key": "other"}), (Note("c"), {"msg_id": "own"})]
    queue.publish_many([Note("a"), *others], msg_id="m")
    assert queue.depth().ready == 3


@pytest.mark.parametrize("is_async", [False, True])
def test_using(make_queue, is_async):
    queue = make_queue()
    task = queue.task(lambda self, text: None).using(partition_key="a", msg_id="m")
    call = async_to_sync(task.aqueue) if is_async else task.queue
    with invalid("msg_id"):
        call([{"args": ["a"]}, {"args": ["b"]}])
    call([{"args": ["a"]}, {"args": ["b"], "msg_id": "own"}])
    assert queue.depth().ready == 2
