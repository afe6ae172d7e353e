"""Requeuing a batch's members, which reopens it, and the jobs that bulk requeues skip."""

import io
import threading
from unittest import mock

import pytest

from tests.contract.stores import every_store, one_sql_store
from tests.management.manage import call
from tests.management.output import numbers
from tests.queues.batches.helpers import (
    Tasks,
    cancelled_batch,
    counts,
    fail_next,
    failed_batch,
    summary,
)
from tests.queues.batches.test_results import doubler, wait_two_days
from tests.races.waiting import until
from vtrr_django import Discard, JobStopped, StoreUnavailable, get_queue
from vtrr_django.db.store import Store
from vtrr_django.engines.shared.history import History
from vtrr_django.models import Batch, BatchHold
from vtrr_django.queues.batches.callback import without_payload
from vtrr_django.queues.requeue import Requeue
from vtrr_django.testing import run_jobs

pytestmark = [
    pytest.mark.stores("sqlite"),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]

STOPPED = f"{JobStopped.__module__}.{JobStopped.__name__}"


@every_store
def test_a_batch_calls_back_each_time_that_it_ends(tasks):
    queue, (batch, ids) = tasks.queue, failed_batch(tasks, 2)
    assert queue.requeue(ids[0]) == ids[:1]
    assert counts(queue, batch) == summary(batch, failed=1, pending=1, run=2)
    assert [(one.id, one.finished_at) for one in queue.batches(unfinished=True)] == [(batch, None)]
    run_jobs(queue)
    assert queue.requeue() == ids[1:]
    run_jobs(queue)
    assert tasks.calls == [
        summary(batch, completed=1, failed=1, run=2),
        summary(batch, completed=2, run=3),
    ]
    assert "payload" not in Batch.objects.using(queue.config.database).get().callback_job


@every_store
def test_a_requeued_member_extends_its_batch_and_can_be_cancelled(tasks):
    queue = tasks.queue

    @queue.task
    def unpack(self):
        with queue.extend_batch():
            tasks.work.enqueue("next stage")

    with queue.batch(then=tasks.then, partition_key="a") as batch:
        unpack.enqueue()
    fail_next(queue)
    run_jobs(queue)
    queue.requeue()
    run_jobs(queue, max_jobs=1)
    queue.cancel_batch(batch.id)
    run_jobs(queue)
    assert tasks.ran == []
    assert tasks.calls[1:] == [summary(batch.id, completed=1, cancelled=1, run=2)]


@every_store
def test_a_callback_waits_for_the_previous_one_whose_end_does_not_finish_the_batch(tasks):
    queue, (batch, _) = tasks.queue, tasks.batch("ok")
    fail_next(queue)
    queue.finish_batches()
    [first] = queue.lease(1)
    queue.requeue()
    run_jobs(queue)
    assert (tasks.calls, queue.find_batch(batch).finished_at) == ([], None)
    assert queue.ack(first)
    queue.archive()
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=1, run=2)]


def test_a_failed_callback_is_deleted_once_a_later_one_replaces_it(tasks):
    queue, (batch, ids) = tasks.queue, tasks.batch("ok")
    fail_next(queue)
    queue.finish_batches()
    fail_next(queue)
    queue.requeue(ids)
    run_jobs(queue)
    assert queue.requeue(batch) == []
    assert tasks.calls == [summary(batch, completed=1, run=2)]


@one_sql_store
@pytest.mark.parametrize("how", ["oldest", "ids", "command"])
def test_a_batch_does_not_end_between_two_chunks(tasks, monkeypatch, how):
    queue, (batch, ids) = tasks.queue, failed_batch(tasks, 5)
    requeue = queue.engine.requeue

    def requeue_beside_a_fast_worker(*args, **kwargs):
        done = requeue(*args, **kwargs)
        run_jobs(queue)
        return done

    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    monkeypatch.setattr(queue.engine, "requeue", requeue_beside_a_fast_worker)
    if how == "command":
        call("vtrr_requeue", "--task=work")
    else:
        queue.requeue(ids if how == "ids" else None)
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=5, run=2)]
    assert not BatchHold.objects.using(queue.config.database).exists()


def test_a_batch_does_not_end_between_two_queues(store, settings):
    settings.VTRR = {"QUEUES": {store.new_name(): store.settings() for _ in range(2)}}
    near, far = (Tasks(get_queue(name)) for name in settings.VTRR["QUEUES"])
    with near.queue.batch(then=near.then, partition_key="a") as batch:
        ids = [one.work.enqueue() for one in (near, far)]
    fail_next(near.queue), fail_next(far.queue)
    run_jobs(near.queue)
    with Requeue() as requeue:
        for one, job_id in zip((near, far), ids, strict=True):
            requeue.named(one.queue, [job_id])
            run_jobs(one.queue)
    run_jobs(near.queue)
    assert near.calls[1:] == [summary(batch.id, completed=2, run=2)]


def test_the_hold_of_an_abandoned_requeue_expires(tasks):
    queue, (batch, ids) = tasks.queue, failed_batch(tasks, 2)
    Requeue().named(queue, ids[:1])
    run_jobs(queue)
    assert tasks.calls == []
    BatchHold.objects.update(until=Store("default").now())
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=1, failed=1, run=2)]


@one_sql_store
def test_a_requeue_that_fails_does_not_repeat_the_callback(tasks):
    queue, (batch, _) = tasks.queue, failed_batch(tasks)
    failing = mock.patch.object(queue.engine._enqueuer, "requeue", side_effect=StoreUnavailable)
    with failing, pytest.raises(StoreUnavailable):
        queue.requeue()
    run_jobs(queue)
    assert (tasks.calls, counts(queue, batch)) == ([], summary(batch, failed=1))


@pytest.mark.stores("redis")
@pytest.mark.parametrize("extends", [False, True])
def test_a_requeue_that_reached_redis_but_never_committed_reopens_the_batch(tasks, extends):
    queue = tasks.queue

    @queue.task
    def unpack(self):
        if extends:
            with queue.extend_batch():
                tasks.work.enqueue()

    with queue.batch(then=tasks.then, partition_key="a") as batch:
        unpack.enqueue()
    fail_next(queue)
    run_jobs(queue)
    crash = mock.patch.object(History, "delete_failed", side_effect=ZeroDivisionError)
    with crash, pytest.raises(ZeroDivisionError):
        queue.requeue()
    run_jobs(queue)
    assert tasks.calls[1:] == [summary(batch.id, completed=1 + extends, run=2)]


@pytest.mark.stores("redis")
@pytest.mark.parametrize("run", [1, 2])
@pytest.mark.parametrize("has_ended", [False, True])
def test_a_callback_that_reached_redis_but_never_committed_has_its_own_run(tasks, run, has_ended):
    queue, (batch, _) = tasks.queue, tasks.batch("ok")
    if run == 2:
        fail_next(queue)
        run_jobs(queue)
        queue.requeue()
    fail_next(queue)
    enqueue = queue.engine.enqueue
    crash = mock.patch.object(queue.engine, "enqueue", lambda *args: enqueue(*args) and 1 / 0)
    with crash, pytest.raises(ZeroDivisionError):
        queue.finish_batches()
    if has_ended:
        assert queue.ack(queue.lease(1)[0])
    queue.requeue()
    run_jobs(queue)
    assert tasks.calls[-1] == summary(batch, completed=1, run=run + 1)


@every_store
def test_bulk_requeues_skip_cancelled_work_and_count_it(tasks):
    queue = tasks.queue
    cancelled_batch(tasks)
    stopped, wanted = (tasks.work.enqueue(what, partition_key="a") for what in ("stop", "wanted"))
    fail_next(queue, error_class=STOPPED)
    fail_next(queue)
    assert numbers(call("vtrr_requeue", "--task=work", "--dry-run"))[::2] == [1, 3]
    requeued = queue.for_tenant("a").requeue(limit=1)
    assert (requeued, requeued.skipped) == ([wanted], 3)
    assert numbers(call("vtrr_requeue", "--task=work")) == [0, 3]
    assert queue.requeue(stopped) == [stopped]
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == (["wanted", "stop"], [])


@every_store
def test_a_cancellation_during_a_bulk_requeue_stops_it(tasks, monkeypatch):
    queue, (batch, _) = tasks.queue, failed_batch(tasks, 4)
    requeue = queue.engine.requeue

    def cancel_and_requeue(*args, **kwargs):
        if queue.find_batch(batch).pending:
            queue.cancel_batch(batch)
        return requeue(*args, **kwargs)

    monkeypatch.setattr("vtrr_django.queues.requeue._CHUNK", 2)
    monkeypatch.setattr(queue.engine, "requeue", cancel_and_requeue)
    assert len(queue.requeue()) == 2
    run_jobs(queue)
    assert tasks.ran == []
    assert tasks.calls == [summary(batch, failed=2, cancelled=2, outcome="cancelled", run=2)]


@every_store
def test_naming_a_cancelled_member_reopens_its_batch_but_the_others_stay_cancelled(tasks):
    queue, (batch, ids) = tasks.queue, cancelled_batch(tasks)
    assert queue.requeue(ids[0]) == ids[:1]
    assert (queue.find_batch(batch).cancel_requested_at, queue.requeue().skipped) == (None, 1)
    run_jobs(queue)
    assert tasks.ran == ["first"]
    assert tasks.calls == [summary(batch, 1, 1, 1, outcome="cancelled", run=2)]


def test_cancelling_a_batch_that_has_just_failed_prevents_its_repair(tasks):
    queue, (batch, _) = tasks.queue, failed_batch(tasks)
    assert queue.cancel_batch(batch).cancel_requested_at is not None
    assert queue.requeue().skipped == 1
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == ([], [])


def test_a_named_member_leaves_a_batch_that_is_still_being_cancelled(tasks):
    queue, (batch, ids) = tasks.queue, tasks.batch("named", "running")
    fail_next(queue)
    [running] = queue.lease(1)
    queue.cancel_batch(batch)
    assert queue.requeue(ids[0]) == ids[:1]
    assert queue.ack(running)
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == (["named"], [summary(batch, completed=1, cancelled=1)])


@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_members_stay_cancelled_after_their_batch_was_pruned(make_queue, caplog):
    tasks = Tasks(queue := make_queue(BATCH_TTL=86_400))
    cancelled_batch(tasks)
    batch, ids = failed_batch(tasks)
    wait_two_days(queue)
    queue.prune()
    requeued = queue.requeue()
    assert (queue.batches(), requeued, requeued.skipped) == ([], ids, 2)
    assert requeued.without_callback == {batch}
    assert f"Batch {batch} will not call back" in caplog.text


def test_a_job_that_another_batch_still_wants_is_requeued(tasks):
    queue = tasks.queue
    with queue.batch(partition_key="a") as first:
        job_id = tasks.work.enqueue(msg_id="file")
        tasks.work.enqueue()
    with queue.batch(then=tasks.then, partition_key="a") as second:
        tasks.work.enqueue(msg_id="file")
    fail_next(queue)
    queue.cancel_batch(first.id)
    run_jobs(queue)
    assert queue.requeue() == [job_id]
    run_jobs(queue)
    assert tasks.calls[1:] == [summary(second.id, completed=1, run=2)]
    assert queue.find_batch(first.id).run == 1


@every_store
@pytest.mark.parametrize("key", ["a", "b"])
def test_a_job_with_a_discarded_members_id_does_not_reopen_its_batch(tasks, key):
    queue = tasks.queue

    @queue.task
    def report(self):
        with queue.extend_batch():
            tasks.work.enqueue()
        raise ValueError

    with queue.batch(then=tasks.then, partition_key="a") as batch:
        tasks.work.enqueue("fail", id="report")
    run_jobs(queue)
    queue.discard("report")
    with queue.batch(partition_key=key):
        report.enqueue(id="report")
    run_jobs(queue)
    assert queue.requeue() == ["report"]
    assert counts(queue, batch.id) == summary(batch.id, failed=1)


@every_store
def test_a_failed_job_that_a_later_batch_has_duplicated_reopens_that(tasks):
    queue = tasks.queue
    tasks.work.enqueue(msg_id="file", partition_key="a")
    fail_next(queue)
    with queue.batch(then=tasks.then, partition_key="a") as batch:
        tasks.work.enqueue(msg_id="file")
    run_jobs(queue)
    queue.requeue()
    run_jobs(queue)
    assert tasks.calls == [summary(batch.id, failed=1), summary(batch.id, completed=1, run=2)]


def test_the_outcome_is_only_failed_for_an_error(tasks):
    queue, (stopped, _) = tasks.queue, tasks.batch("ok", "ok")
    fail_next(queue, error_class=STOPPED)
    run_jobs(queue)
    both, _ = tasks.batch("ok", "fail")
    fail_next(queue, error_class=STOPPED)
    run_jobs(queue)
    ignored, _ = tasks.batch("ok")
    [running] = queue.lease(1)
    queue.cancel_batch(ignored)
    assert queue.ack(running)
    run_jobs(queue)
    outcomes = {one["id"]: one["outcome"] for one in tasks.calls}
    assert outcomes == {stopped: "cancelled", both: "failed", ignored: "cancelled"}


def test_a_batch_without_its_callbacks_arguments_reopens_and_says_so(tasks):
    queue, (batch, _) = tasks.queue, failed_batch(tasks)
    Batch.objects.update(callback_job=without_payload(Batch.objects.get().callback_job))  # 0.6.0
    call("vtrr_requeue", "--all", stderr=(warnings := io.StringIO()))
    assert f"Batch {batch} will not call back" in warnings.getvalue()
    assert counts(queue, batch) == summary(batch, pending=1, run=2)
    run_jobs(queue)
    assert (tasks.calls, bool(queue.find_batch(batch).finished_at)) == ([], True)


@one_sql_store
def test_results_are_kept_while_a_repair_can_need_them(tasks):
    def refuse(self):
        raise Discard("This file needs a password.")

    queue, double = tasks.queue, doubler(tasks.queue)
    with queue.batch(then=tasks.then, partition_key="a") as batch:
        double.enqueue(1)
        failed = double.enqueue(None)
        queue.task(refuse).enqueue()
    run_jobs(queue)
    wait_two_days(queue)
    queue.prune()
    assert [job.result for job in queue.batch_results(batch.id)] == [2]
    queue.discard(failed)
    assert [job.result_expired for job in queue.batch_results(batch.id)] == [True]


@pytest.mark.extended
@pytest.mark.stores("redis")
def test_a_job_that_starts_before_its_requeue_has_committed_extends_its_batch(tasks):
    queue, is_extending = tasks.queue, threading.Event()

    @queue.task
    def unpack(self):
        is_extending.set()
        with queue.extend_batch():
            tasks.work.enqueue()

    with queue.batch(then=tasks.then, partition_key="a") as batch:
        unpack.enqueue()
    fail_next(queue)
    run_jobs(queue)
    worker, delete = queue.worker(), History.delete_failed
    thread = threading.Thread(target=worker.run)

    def commit_late(*args):
        assert is_extending.wait(10)
        return delete(*args)

    thread.start()
    try:
        with mock.patch.object(History, "delete_failed", commit_late):
            queue.requeue()
        until(lambda: tasks.calls[1:], "the second callback")
    finally:
        worker.stop()
        thread.join()
    assert tasks.calls[1:] == [summary(batch.id, completed=2, run=2)]


@one_sql_store
def test_a_callback_can_requeue_the_failures_itself(tasks):
    queue, runs = tasks.queue, []

    @queue.task
    def then(self, batch):
        runs.append((batch["run"], batch["outcome"]))
        if batch["run"] < 3:
            queue.requeue([job.id for job in queue.batch_failures(batch["id"])])

    with queue.batch(then=then, partition_key="a"):
        tasks.work.enqueue("fail")
    run_jobs(queue)
    assert runs == [(1, "failed"), (2, "failed"), (3, "failed")]


def test_a_batch_is_not_pruned_while_it_is_open_again_or_its_later_callback_waits(make_queue):
    tasks = Tasks(queue := make_queue(BATCH_TTL=86_400))
    batch, _ = failed_batch(tasks)
    wait_two_days(queue)
    queue.requeue()
    queue.prune()
    assert queue.ack(queue.lease(1)[0])
    queue.finish_batches()
    wait_two_days(queue)
    queue.prune()
    assert counts(queue, batch) == summary(batch, completed=1, run=2)
    run_jobs(queue)
    queue.prune()
    assert queue.find_batch(batch) is None
