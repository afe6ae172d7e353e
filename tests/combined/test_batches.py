"""Batches whose members are shared, merged or requeued."""

from unittest import mock

import pytest

from tests.contract.stores import every_store, one_sql_store
from tests.queues.batches.helpers import Tasks, counts, summary
from vtrr_django.queues.batches import finishing
from vtrr_django.testing import run_jobs

pytestmark = [pytest.mark.extended, one_sql_store]

KEYS = {
    "until_started": lambda name: {"unique": "until_started"},
    "until_finished": lambda name: {"unique": "until_finished"},
    "msg_id": lambda name: {"msg_id": name},
    "id": lambda name: {"id": name},
}


def request(tasks, names, key="until_started"):
    return [tasks.work.using(partition_key="a", **KEYS[key](name)).enqueue(name) for name in names]


def batch(tasks, names, key="until_started"):
    with tasks.queue.batch(then=tasks.then, partition_key="a") as block:
        request(tasks, names, key)
    return block.id


@every_store
@pytest.mark.parametrize("key", KEYS)
def test_a_batch_waits_for_the_jobs_that_it_duplicates(make_queue, key):
    tasks = Tasks(queue := make_queue(COMPLETED_RETENTION=0))
    request(tasks, "abc", key)
    batches = [batch(tasks, "abca", key) for _ in range(2)]
    assert (queue.finish_batches(), queue.depth().ready) == (0, 3)
    run_jobs(queue)
    assert tasks.ran == ["a", "b", "c"]
    assert sorted(tasks.calls, key=str) == [summary(one, completed=3) for one in batches]


def test_a_duplicate_of_a_finished_job_counts_but_another_tenants_job_is_no_duplicate(tasks):
    request(tasks, ["ok", "fail"], "msg_id")
    run_jobs(tasks.queue)
    tasks.work.enqueue(partition_key="b", msg_id="foreign", delay=60)
    batch_id = batch(tasks, ["ok", "fail", "foreign"], "msg_id")
    run_jobs(tasks.queue)
    assert tasks.calls == [summary(batch_id, completed=2, failed=1)]


@every_store
def test_cancelling_spares_the_jobs_that_other_requests_want(tasks):
    queue = tasks.queue
    request(tasks, ["before"])
    first = batch(tasks, ["before", "after", "both", "kept", "own"])
    request(tasks, ["after"])
    second, third = batch(tasks, ["both"]), batch(tasks, ["kept"])
    queue.cancel_batch(first), queue.cancel_batch(second)
    run_jobs(queue)
    assert tasks.ran == ["before", "after", "kept"]
    assert sorted(tasks.calls, key=str) == [
        summary(first, cancelled=5),
        summary(second, cancelled=1),
        summary(third, completed=1),
    ]


def test_a_shared_member_adds_members_to_all_of_its_batches(tasks):
    queue, batches = tasks.queue, []

    @queue.task(unique="until_started")
    def unpack(self):
        with queue.extend_batch():
            tasks.work.enqueue("child")
        queue.cancel_batch(batches[0])

    for _ in range(2):
        with queue.batch(then=tasks.then, partition_key="a") as block:
            unpack.enqueue()
        batches.append(block.id)
    run_jobs(queue)
    assert tasks.calls == [summary(batches[0], cancelled=2), summary(batches[1], completed=2)]


@every_store
def test_a_batch_follows_a_member_that_a_newer_job_has_replaced(tasks):
    queue, batch_id = tasks.queue, batch(tasks, "a")
    assert queue.retry(queue.lease()[0], delay=600)
    request(tasks, "a")
    [running] = queue.lease()
    assert (queue.finish_batches(), counts(queue, batch_id)) == (0, summary(batch_id, pending=1))
    assert queue.ack(running)
    run_jobs(queue)
    assert tasks.calls == [summary(batch_id, completed=1)]


@every_store
def test_a_batch_waits_for_members_that_are_requeued_while_it_is_open(tasks):
    queue, (batch_id, ids) = tasks.queue, tasks.batch(*"abc")
    *failing, last = queue.lease(3)
    assert all(queue.fail(job, "No") for job in failing)
    assert (queue.requeue(), queue.ack(last)) == (ids[:2], True)
    assert (counts(queue, batch_id), queue.finish_batches()) == (summary(batch_id, 1, 0, 0, 2), 0)
    run_jobs(queue)
    assert tasks.calls == [summary(batch_id, completed=3)]


def test_a_member_that_is_requeued_just_before_the_callback_delays_it(tasks):
    queue, (batch_id, _) = tasks.queue, tasks.batch("a")
    assert queue.fail(queue.lease()[0], "No")
    queue.archive()
    load = finishing.load_callback

    def requeue_and_load(*args, **kwargs):
        assert queue.requeue()
        return load(*args, **kwargs)

    with mock.patch.object(finishing, "load_callback", requeue_and_load):
        assert queue.finish_batches(changed_only=True) == 0
    run_jobs(queue)
    assert tasks.calls == [summary(batch_id, completed=1)]


def test_a_copy_of_a_member_adds_nothing_to_its_batch(tasks):
    queue = tasks.queue

    @queue.task
    def unpack(self):
        with queue.extend_batch():
            tasks.work.enqueue("child")

    with queue.batch(partition_key="a") as block:
        failed = unpack.enqueue()
        tasks.work.enqueue(delay=600)
    assert queue.fail(queue.lease()[0], "No")
    queue.copy(failed)
    run_jobs(queue)
    assert (tasks.ran, counts(queue, block.id)) == (["child"], summary(block.id, 0, 1, 0, 1))
