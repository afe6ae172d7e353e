"""An unsent job keeps its place in its lock's order, and its batch waits for it."""

from contextlib import nullcontext

import pytest
from django.db import transaction

from tests.queues.batches.helpers import Tasks, counts, summary
from tests.queues.locks.helpers import run
from tests.queues.unsent.helpers import (
    down,
    killed_after_the_push,
    killed_before_the_push,
    put,
    ready,
    records,
    recover,
    unsent,
)
from vtrr_django import get_queue
from vtrr_django.models import LockRequest
from vtrr_django.queues import left_behind
from vtrr_django.testing import run_jobs

ORDERED = {"lock": "x", "ordered": True}


@pytest.fixture(params=["down", "killed before", "killed after"])
def fault(request, server):
    faults = {"killed before": killed_before_the_push, "killed after": killed_after_the_push}
    return faults.get(request.param, lambda: down(server))


def maintain_without_sending(queue):
    """Do what a worker of an older release does, and what an operator may do meanwhile."""
    queue.source.repair_locks()
    queue.finish_batches()
    left_behind.purge(queue)


@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
def test_later_jobs_wait_for_an_unsent_one(queue, fault, block, caplog):
    with fault():
        put(queue, "AB", **ORDERED)
    with block():
        put(queue, "C", **ORDERED)
    maintain_without_sending(queue)
    assert ready(queue) in ([], ["A"])
    assert "another store" not in caplog.text
    queue.reclaim()
    run(queue, "A", "B", "C")


def test_a_delayed_job_with_a_lock_starts_if_it_is_due_when_it_is_sent(queue, server, clock):
    with down(server):
        put(queue, "AB", delay=10, **ORDERED)
        clock.advance(60)
    queue.reclaim()
    clock.advance(1)
    run(queue, "A", "B")


def test_a_merged_job_gives_up_its_place(queue, server):
    put(queue, "A", unique="until_started", **ORDERED)
    with down(server):
        put(queue, "AB", unique="until_started", **ORDERED)
    queue.reclaim()
    assert LockRequest.objects.count() == 2
    run(queue, "A", "B")


def test_cancelling_an_unsent_job_passes_its_lock_on(queue, server):
    with down(server):
        ids = put(queue, "A", **ORDERED)
    put(queue, "B", **ORDERED)
    assert queue.cancel(ids) == ids
    run(queue, "B")


def test_a_batch_waits_for_its_unsent_members(tasks, fault):
    queue = tasks.queue
    with fault():
        batch, _ = tasks.batch("ok", "fail")
    maintain_without_sending(queue)
    assert counts(queue, batch) == summary(batch, pending=2)
    queue.reclaim()
    run_jobs(queue)
    assert (tasks.calls, unsent()) == ([summary(batch, completed=1, failed=1)], 0)


def test_a_member_extends_its_batch_during_an_outage(tasks, server, clock):
    queue = tasks.queue

    @queue.task(name="split", bind=False)
    def split():
        with down(server), queue.extend_batch():
            tasks.work.enqueue()

    split.enqueue(partition_key="a")  # It has no batch.
    with queue.batch(then=tasks.then, partition_key="a") as batch:
        split.enqueue()
    for _ in range(2):
        run_jobs(queue)
        recover(queue, clock)
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == (["ok", "ok"], [summary(batch.id, completed=2)])


def test_batches_share_a_unique_job_after_an_outage(tasks, server):
    queue, task, batches = tasks.queue, tasks.work.using(unique="until_finished"), []
    task.using(partition_key="a").enqueue("old")
    with down(server):
        for _ in range(2):
            with queue.batch(then=tasks.then, partition_key="a") as batch:
                for label in ("old", "new", "new"):
                    task.enqueue(label)
            batches.append(batch.id)
    queue.reclaim()
    run_jobs(queue)
    assert tasks.ran == ["old", "new"]
    assert sorted(tasks.calls, key=str) == [summary(one, completed=2) for one in batches]


def test_a_batch_whose_only_member_has_already_run_calls_back_at_once(tasks):
    queue = tasks.queue
    put(queue, ["first"], msg_id="m")
    run_jobs(queue)
    with queue.batch(then=tasks.then, partition_key="a") as batch:
        put(queue, ["second"], msg_id="m")
    assert [job.id for job in queue.jobs().jobs] == [batch.id]


def test_a_member_that_repeats_an_unsent_msg_id(tasks):
    queue = tasks.queue
    with killed_before_the_push():
        [first] = put(queue, ["first"], msg_id="m")
    with queue.batch(then=tasks.then, partition_key="a") as batch:
        assert put(queue, ["second"], msg_id="m") == [first]
    queue.reclaim()
    assert queue.find(first).batch_id == batch.id
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == (["first"], [summary(batch.id, completed=1)])


def test_a_batch_also_protects_its_members_in_other_queues(tasks, server, settings):
    own = settings.VTRR["QUEUES"]["unsent"]
    plain = own | {"RELIABLE_ENQUEUE": False}
    settings.VTRR = {"QUEUES": {"unsent": own, "unsent-plain": plain, "unsent-sql": {}}}
    queues = [get_queue(name) for name in settings.VTRR["QUEUES"]]
    batch = tasks.queue.batch(then=tasks.then, partition_key="a")
    with down(server), transaction.atomic(), batch:
        for queue in queues:
            put(queue, ["ok"])
    for queue in queues:
        queue.reclaim()
        assert queue.ack(*queue.lease())
        queue.archive()
    tasks.queue.finish_batches()
    run_jobs(tasks.queue)
    assert tasks.calls == [summary(batch.id, completed=3)]


def test_cancelling_a_batch_during_an_outage(tasks, server, caplog):
    queue = tasks.queue
    with down(server):
        batch, ids = tasks.batch("ok", "ok", "ok")
        assert queue.cancel(ids[1]) == [ids[1]]
        assert queue.find_batch(batch).cancelled == 1
        assert (queue.cancel_batch(batch).cancelled, unsent()) == (3, 0)
    assert "Traceback" not in caplog.text
    queue.finish_batches()
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == ([], [summary(batch, cancelled=3)])


@pytest.mark.parametrize("change", ["off", "database", "other Redis"])
def test_changing_the_settings_strands_no_job(configure, server, change):
    tasks = Tasks(queue := configure())
    with down(server), queue.batch(then=tasks.then, partition_key="a") as batch:
        put(queue, "AB", **ORDERED)
    changes = {"database": {"ENGINE": "orm", "URL": None}, "other Redis": {"URL": server.url(1)}}
    configure(RELIABLE_ENQUEUE=False, **changes.get(change, {}))
    put(queue, "C", **ORDERED)
    queue.worker(burst=True, concurrency=3).run()
    assert (tasks.ran, tasks.calls) == (list("ABC"), [summary(batch.id, completed=2)])
    assert (records(), LockRequest.objects.count()) == (0, 0)
