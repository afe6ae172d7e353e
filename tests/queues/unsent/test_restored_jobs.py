"""What each kind of job is like after Redis has lost it."""

from contextlib import nullcontext
from datetime import timedelta

import pytest
from django.db import transaction
from django.utils import timezone

from tests.queues.batches.helpers import counts, summary
from tests.queues.locks.helpers import run, take
from tests.queues.unsent.helpers import (
    down,
    drain,
    evict,
    flush,
    killed_before_the_push,
    once,
    put,
    ready,
    records,
    recover,
    snapshot,
)
from tests.races.waiting import WAIT_TIMEOUT, until
from tests.steps.helpers import working
from vtrr_django import DuplicateJobError, JobStopped, Snooze, StoreUnavailable
from vtrr_django.testing import run_jobs

ORDERED = {"lock": "x", "ordered": True}


@pytest.fixture
def server(forgetful):
    return forgetful


@pytest.fixture
def lose(queue, server, clock):
    """A function that flushes Redis and restores the queue. That takes 61 seconds."""

    def lose():
        queue.reclaim()
        flush(server)
        recover(queue, clock)

    return lose


def test_a_job_keeps_its_fields_and_its_keys(queue, lose):
    options = {"weight": 3, "priority": -2, "parent_id": "p", "partition_key": "É 🙂 "}
    [job_id] = put(queue, "A", id="k", msg_id="m", **options)
    before = queue.job(job_id)
    lose()
    for name in ("payload", "msg_id", *options):
        assert getattr(queue.job(job_id), name) == getattr(before, name)
    assert abs(queue.job(job_id).enqueued_at - before.enqueued_at) < timedelta(seconds=30)
    assert put(queue, "B", msg_id="m", **options) == [job_id]
    with pytest.raises(DuplicateJobError):
        put(queue, "B", id="k")


def test_a_delayed_job_is_neither_early_nor_late(queue, clock, lose):
    put(queue, ["delay"], delay=1000)
    put(queue, ["fixed"], scheduled_at=timezone.now() + timedelta(seconds=1000))
    clock.advance(500)
    lose()
    lose()
    clock.advance(300)
    assert queue.lease() == []
    clock.advance(100)
    assert sorted(drain(queue)) == ["delay", "fixed"]


def test_a_job_still_expires(tasks, clock, lose):
    tasks.work.using(expires=100, partition_key="a").enqueue("expired")
    tasks.work.using(expires=1000, partition_key="a").enqueue("kept")
    clock.advance(70)
    lose()
    run_jobs(tasks.queue)
    assert tasks.ran == ["kept"]


def test_a_retrying_job_returns(queue, lose):
    put(queue, "A")
    assert queue.retry(*queue.lease(), 3000)
    lose()
    assert drain(queue) == ["A"]


@pytest.mark.parametrize("key", [{}, {"id": "k"}, {"msg_id": "m"}])
@pytest.mark.parametrize("is_archived", [True, False])
def test_a_requeued_job_returns(queue, lose, key, is_archived):
    ids = put(queue, "A", **key)
    assert queue.fail(*queue.lease(), "broken")
    if is_archived:
        queue.archive()
    assert queue.requeue(ids) == ids
    queue.archive()
    lose()
    assert (drain(queue), queue.find(ids[0]).status) == (["A"], "completed")


def test_a_job_that_reuses_a_finished_id_returns(configure, lose):
    queue = configure(RERUN_FINISHED_IDS=True)
    put(queue, "A", id="k")
    assert queue.ack(*queue.lease())
    put(queue, "B", id="k")
    queue.archive()
    lose()
    assert drain(queue) == ["B"]


def test_a_lock_keeps_its_order(queue, server, clock):
    put(queue, "A", partition_key="z", **ORDERED)
    put(queue, "BC", partition_key="z", **ORDERED)
    assert queue.ack(*take(queue, "A"))
    flush(server)  # No maintenance has archived the first job.
    put(queue, "D", partition_key="z", **ORDERED)
    recover(queue, clock)
    queue.reclaim()
    run(queue, "B", "C", "D")


def test_a_batch_calls_back_once_with_the_right_counts(tasks, lose):
    queue = tasks.queue
    batch, ids = tasks.batch("ok", "ok", "fail", "ok", "ok")
    queue.cancel(ids[-1])
    assert queue.ack(*queue.lease())
    queue.archive()
    assert queue.ack(*queue.lease())  # This one is not archived, so it runs again.
    lose()
    queue.finish_batches()
    assert counts(queue, batch) == summary(batch, completed=1, cancelled=1, pending=3)
    run_jobs(queue)
    queue.archive()
    lose()
    queue.finish_batches()
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=3, failed=1, cancelled=1)]


def test_a_batch_does_not_finish_before_its_members_are_restored(tasks, server, clock):
    queue = tasks.queue
    batch, _ = tasks.batch("ok", "ok")
    queue.reclaim()
    flush(server)
    queue.finish_batches()
    queue.prune()
    recover(queue, clock)
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=2)]


def test_members_that_were_cancelled_during_the_outage_do_not_start(tasks, server, clock):
    queue = tasks.queue
    batch, _ = tasks.batch("cancelled", "cancelled")
    tasks.batch("wanted")
    queue.reclaim()
    with down(server), pytest.raises(StoreUnavailable):
        queue.cancel_batch(batch)
    queue.source.sender.send_all()
    clock.advance(61)
    run_jobs(queue)
    assert tasks.ran == ["wanted"]
    assert [one["outcome"] for one in tasks.calls if one["id"] == batch] == ["cancelled"]


def test_a_waiting_callback_returns(tasks, lose):
    queue = tasks.queue
    batch, _ = tasks.batch("ok")
    assert queue.ack(*queue.lease())
    queue.archive()
    queue.finish_batches()
    assert queue.depth().ready == 1
    lose()
    queue.finish_batches()
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=1)]


@once
def test_a_schedule_keeps_its_jobs_and_goes_on(tasks, server, clock, lose, request):
    queue = tasks.queue
    request.addfinalizer(queue.schedules.clear)
    queue.schedule("hourly", tasks.work, every=3600, partition_key="a")

    def fire(count):
        until(lambda: (queue.scheduler.tick(), records() == count)[1], "a job")
        queue.scheduler.close(WAIT_TIMEOUT)

    queue.scheduler.tick()
    clock.advance(3600)
    fire(1)
    lose()
    assert queue.depth().ready == 1
    clock.advance(3600)
    with down(server):
        queue.scheduler.tick()
        until(lambda: not queue.scheduler.is_busy, "the attempt to fail")
    clock.advance(600)
    fire(2)
    queue.reclaim()
    assert queue.depth().ready == 2


@pytest.mark.parametrize("kind", ["until_started", "until_finished"])
def test_a_unique_job_stays_unique(tasks, lose, kind):
    queue, task = tasks.queue, tasks.work.using(partition_key="a", unique=kind)
    first = task.using(expires=10).enqueue("A")
    assert task.enqueue("A") == first  # This removes the expiry.
    lose()
    assert task.enqueue("A") == first
    run_jobs(queue)
    queue.archive()
    assert (tasks.ran, records()) == (["A"], 0)


@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
@pytest.mark.parametrize("kind", ["until_started", "until_finished"])
def test_a_request_before_the_rebuild_joins_a_lost_unique_job(queue, server, kind, block):
    ids = put(queue, "A", unique=kind)
    queue.reclaim()
    flush(server)
    with block():
        assert put(queue, "A", unique=kind) == ids
    queue.reclaim()
    assert (queue.depth().ready, drain(queue)) == (1, ["A"])


@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
def test_a_request_joins_a_unique_job_at_once_before_any_worker_has_run(queue, block, caplog):
    with block():
        ids = put(queue, "AA", unique="until_started")
    with block():
        assert put(queue, "A", unique="until_started") * 2 == ids
    assert (queue.depth().ready, records(), caplog.messages) == (1, 1, [])


@once
def test_a_request_does_not_wait_for_an_unsent_job_before_any_worker_has_run(queue, caplog):
    with killed_before_the_push():
        put(queue, "A", unique="until_started")
    ids = put(queue, "A", unique="until_started")
    assert ([job.id for job in queue.jobs().jobs], caplog.messages) == (ids, [])
    queue.reclaim()
    assert drain(queue) == ["A"]


@once
@pytest.mark.parametrize("kind", ["until_started", "until_finished"])
def test_a_retrying_unique_job_is_not_a_duplicate_of_itself(queue, server, clock, kind):
    ids = put(queue, "A", unique=kind)
    assert queue.retry(*queue.lease(), 3000)
    evict(server, "task")  # Redis still has its unique key.
    recover(queue, clock)
    assert (put(queue, "A", unique=kind), drain(queue)) == (ids, ["A"])


def test_a_job_that_was_running_in_a_snapshot_runs_again(queue, server, clock):
    put(queue, "AB")
    queue.lease()  # Its worker dies.
    restart = snapshot(server)
    queue.reclaim()
    restart()
    recover(queue, clock)
    assert drain(queue) == ["A", "B"]


def test_run_now_is_kept(queue, lose):
    assert queue.run_now(*put(queue, "A", delay=3000))
    lose()
    assert ready(queue) == ["A"]


def test_a_resumable_job_keeps_its_steps(queue, server, clock):
    ran = []

    @queue.task(name="steps")
    def steps(self):
        self.step("first", ran.append, "first")
        if not clock.offset:
            raise Snooze(30)
        self.step("second", ran.append, "second")

    steps.enqueue(partition_key="a")
    run_jobs(queue)
    flush(server)
    clock.advance(7200)
    queue.prune()  # This deletes the steps of jobs that are gone.
    recover(queue, clock)
    run_jobs(queue)
    assert ran == ["first", "second"]


@once
def test_a_running_resumable_job_repeats_nothing(configure, server):
    queue, ran = configure(RECLAIM_INTERVAL=1), []

    def flush_once():
        if not ran:
            flush(server)
        ran.append("flush")

    @queue.task(name="steps")
    def steps(self):
        self.step("first", int)
        self.step("flush", flush_once)
        self.step("last", ran.append, "last")

    job_id = steps.enqueue(partition_key="a")
    with working(queue):
        until(lambda: "last" in ran, "the last step")
    assert (queue.find(job_id).status, ran) == ("completed", ["flush", "last"])


def test_a_stopped_job_does_not_start_again(tasks, lose):
    queue = tasks.queue
    [job_id] = put(queue, "A")
    queue.lease()  # Its worker dies.
    assert queue.stop(job_id) == "requested"
    lose()
    run_jobs(queue)
    job = queue.find(job_id)
    assert (tasks.ran, job.status) == ([], "failed")
    assert JobStopped.__name__ in job.error_class


def fail_and_discard(queue, job_id):
    assert queue.fail(*queue.lease(), "broken")
    assert queue.discard(job_id) == [job_id]


REMOVALS = {
    "cancel": lambda queue, job_id: queue.cancel(job_id),
    "stop": lambda queue, job_id: queue.stop(job_id),
    "purge": lambda queue, _: queue.purge("a"),
    "purge_task": lambda queue, _: queue.purge_task("work", "a"),
    "erase": lambda queue, _: queue.erase("a"),
    "discard": fail_and_discard,
    "finish": lambda queue, _: (queue.ack(*queue.lease()), queue.archive()),
}


@pytest.mark.parametrize("removal", REMOVALS)
@pytest.mark.parametrize("is_confirmed", [True, False])
def test_a_removed_job_does_not_return(configure, server, clock, removal, is_confirmed):
    queue = configure(COMPLETED_RETENTION=0)
    [job_id] = put(queue, "A")
    put(queue, "B", partition_key="b")
    if is_confirmed:
        queue.reclaim()
    restart = snapshot(server)
    REMOVALS[removal](queue, job_id)
    restart()
    early = [job.args[0] for job in queue.lease(10) if queue.ack(job)]
    recover(queue, clock)
    assert early + drain(queue) == ["B"]


@once
@pytest.mark.parametrize("removal", ["cancel", "stop", "purge", "purge_task", "erase"])
def test_a_job_can_be_removed_before_the_loss_is_noticed(tasks, server, removal):
    queue = tasks.queue
    [job_id] = put(queue, "A")
    put(queue, "B", partition_key="b")
    queue.reclaim()
    flush(server)
    assert queue.find(job_id).status == "waiting"
    assert REMOVALS[removal](queue, job_id)
    queue.reclaim()
    assert drain(queue) == ["B"]


@pytest.mark.parametrize("removal", ["discard", "erase"])
def test_a_snapshot_does_not_bring_back_a_deleted_failure(queue, server, clock, removal):
    [job_id] = put(queue, "A")
    assert queue.fail(*queue.lease(), "broken")
    restart = snapshot(server)
    queue.archive()
    getattr(queue, removal)(job_id if removal == "discard" else "a")
    restart()
    recover(queue, clock)
    assert (drain(queue), queue.find(job_id)) == ([], None)
