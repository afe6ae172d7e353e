"""A job is refused if its tenant has used the msg_id for another task."""

from dataclasses import dataclass
from unittest import mock

import pytest
from django.db import transaction

from vtrr_django import DuplicateJobError, StoreUnavailable
from vtrr_django.queues.enqueuing import enqueue as pipeline
from vtrr_django.tasks.validation import new_jobs


@dataclass
class Paid:
    order: int


@dataclass
class Shipped:
    order: int


def item(task="a", msg_id="42", **more):
    return {"task": task, "partition_key": "acme", "msg_id": msg_id, **more}


def tasks(queue):
    return [job.task_name for job in queue.lease(100)]


@pytest.mark.parametrize("state", ["waiting", "failed", "archived"])
def test_only_another_task_is_refused(make_queue, state):
    queue = make_queue()
    ids = queue.put_all([item()])
    if state != "waiting":
        queue.fail(queue.lease()[0], "On Redis, it is now in the outbox.")
    if state == "archived":
        queue.archive()
    assert queue.put_all([item(args=["other arguments"])]) == ids

    with pytest.raises(DuplicateJobError, match=rf"'42' belongs to another task \(a, job {ids[0]}"):
        queue.put_all([item("c", msg_id="free"), item("b")])
    queue.put_all([item("d", partition_key="globex")])
    assert sorted(tasks(queue)) == (["a", "d"] if state == "waiting" else ["d"])


@pytest.mark.stores("sqlite", "redis", "postgres")
def test_a_conflict_within_one_call_or_batch(make_queue):
    queue = make_queue()
    with pytest.raises(DuplicateJobError):
        queue.put_all([item(), item(), item("b")])
    with queue.batch(partition_key="acme"):
        queue.put_all([item()])
        with pytest.raises(DuplicateJobError):
            queue.put_all([item("b")])
    assert tasks(queue) == ["a"]


@pytest.mark.stores("redis", "postgres")
@pytest.mark.parametrize("is_reliable", [True, False])
def test_a_conflict_within_one_transaction(make_queue, is_reliable):
    queue = make_queue(RELIABLE_ENQUEUE=is_reliable)
    with transaction.atomic():
        queue.put_all([item()])
        with pytest.raises(DuplicateJobError):
            queue.put_all([item("b")])
    assert tasks(queue) == ["a"]


@pytest.mark.stores("redis")
@pytest.mark.parametrize("is_reliable", [True, False])
@pytest.mark.parametrize("in_batch", [True, False])
def test_a_conflict_after_the_commit_fails_only_that_job(make_queue, is_reliable, in_batch):
    queue = make_queue(RELIABLE_ENQUEUE=is_reliable)
    with transaction.atomic():
        with queue.batch(partition_key="acme") if in_batch else transaction.atomic():
            refused, _ = queue.put_all([item("b"), item("c", msg_id="free")])
        queue.put_all([item()], on_commit=False)
    queue.reclaim()
    assert tasks(queue) == ["a", "c"]
    job = queue.find(refused)
    assert (job.status, job.task_name) == ("failed", "b")
    assert "'42' belongs to another task" in job.reason
    queue.requeue([refused])
    assert tasks(queue) == ["b"]


@pytest.mark.stores("redis")
def test_an_unsent_job_has_its_msg_id(make_queue):
    queue = make_queue(RELIABLE_ENQUEUE=True)
    with mock.patch.object(queue.engine, "enqueue", side_effect=StoreUnavailable("It is down.")):
        queue.put_all([item()])
        with pytest.raises(DuplicateJobError):
            queue.put_all([item("b")])


@pytest.mark.stores("sqlite", "redis")
def test_aliases_are_the_same_task(make_queue):
    queue = make_queue()
    [first] = queue.put_all([item("old")])
    task = queue.task(name="new", aliases=["old"])(lambda self: None)
    with queue.batch(partition_key="acme") as batch:
        assert task.enqueue(msg_id="42") == first
    assert queue.find_batch(batch.id).total == 1
    second = task.enqueue(msg_id="43", partition_key="acme")
    assert queue.put_all([item("old", msg_id="43")]) == [second]


@pytest.mark.stores("sqlite", "redis")
def test_only_messages_without_a_tenant_share_their_msg_ids(make_queue):
    queue = make_queue()
    assert queue.publish(Paid(1), msg_id="1") == queue.publish(Shipped(1), msg_id="1")
    queue.publish(Paid(1), msg_id="1", partition_key="acme")
    with pytest.raises(DuplicateJobError):
        queue.publish(Shipped(1), msg_id="1", partition_key="acme")


@pytest.mark.stores("sqlite", "redis")
def test_one_tenants_conflict_skips_no_other_tenant(make_queue):
    queue = make_queue()
    queue.put_all([item()])
    with pytest.raises(DuplicateJobError) as raised:
        queue.put_each("b", [(key, {"msg_id": "42"}) for key in ("abc", "acme", "globex")])
    assert (raised.value.done, sorted(tasks(queue))) == (2, ["a", "b", "b"])


@pytest.mark.stores("sqlite", "redis")
def test_a_conflict_with_rerun_finished_ids(make_queue):
    queue = make_queue(RERUN_FINISHED_IDS=True)
    queue.put_all([item(id="j")])
    queue.ack(queue.lease()[0])
    with pytest.raises(DuplicateJobError):
        queue.put_all([item("b", id="j")])
    celery_message = new_jobs([item("c")], max_bytes=100)
    with pytest.raises(DuplicateJobError):
        pipeline.store(queue, celery_message, on_commit=False, exempt=pipeline.Exempt.RERUN)
