"""Stopping a job that has yielded."""

import pytest
from django.db import transaction

from tests.contract.stores import every_store
from tests.queues.batches.helpers import Tasks
from tests.steps.test_state import recording, run_slice
from vtrr_django.domain.job.progress import STOPPED
from vtrr_django.signals import job_finished
from vtrr_django.testing import run_jobs

pytestmark = every_store


def yielded(queue, task):
    job_id = task.enqueue(partition_key="a")
    run_slice(queue)
    return job_id


def test_a_paused_tenants_job_fails_at_once_and_can_resume(store, queue, listen):
    done, finished = [], listen(job_finished, queue)
    job_id = yielded(queue, queue.task(name="long")(recording(done)))
    queue.pause("a")
    assert queue.for_tenant("b").stop(job_id) is None
    assert queue.for_tenant("a").stop(job_id) == "requested"
    job, [tenant] = queue.find(job_id), queue.partitions("a")
    assert (job.status, job.stopped, job.stop_requested) == ("failed", True, True)
    assert (tenant.ready, tenant.leased, queue.stop(job_id)) == (0, 0, None)
    [call] = finished.call_args_list
    names = ("job_id", "task_name", "partition_key", "status", "error_class", "runtime")
    assert [call.kwargs[name] for name in names] == [job_id, "long", "a", "stopped", STOPPED, 0]
    queue.measure()
    assert (queue.figures.totals().counts["failed"], queue.figures.tenants()["a"].failed) == (0, 0)
    queue.prune()
    queue.requeue(job_id)
    queue.resume("a")
    assert (run_jobs(queue).succeeded, done) == (1, ["1", "2"])


@pytest.mark.parametrize("unique", ["until_started", "until_finished"])
def test_its_unique_key_is_free_and_the_tenants_other_jobs_run(store, queue, unique):
    done = []
    task = queue.task(recording(done), unique=unique)
    job_id = yielded(queue, task)
    task.enqueue("b", partition_key="a")
    queue.stop(job_id)
    assert task.enqueue(partition_key="a") != job_id
    result = run_jobs(queue)
    assert (result.succeeded, result.failed, done) == (2, 0, ["1", "b1", "b2", "1", "2"])


@pytest.mark.parametrize("cancels", [False, True])
def test_its_batch_finishes_without_a_worker(store, queue, cancels):
    with queue.batch(then=Tasks(queue).then, partition_key="a") as batch:
        job_id = queue.task(recording([])).enqueue()
    run_slice(queue)
    queue.pause()
    assert queue.cancel_batch(batch.id) if cancels else queue.stop(job_id)
    found = queue.find_batch(batch.id)
    assert (found.failed, found.cancelled) == ((0, 1) if cancels else (1, 0))
    assert found.finished_at is not None


@pytest.mark.parametrize("commits", [False, True])
def test_it_waits_for_the_callers_commit(store, queue, commits):
    job_id = yielded(queue, queue.task(recording([])))
    with transaction.atomic(using=store.history_alias):
        assert queue.stop(job_id) == "requested"
        transaction.set_rollback(not commits, using=store.history_alias)
    assert queue.find(job_id).stopped is commits


def test_a_job_that_is_leased_meanwhile_is_left_to_its_worker(store, queue, monkeypatch, listen):
    job_id, finished = yielded(queue, queue.task(recording([]))), listen(job_finished, queue)
    fail_ready, leased = queue.engine.fail_ready, []

    def lease_first(*args):
        leased.extend(queue.lease(1))
        return fail_ready(*args)

    monkeypatch.setattr(queue.engine, "fail_ready", lease_first)
    queue.stop(job_id)
    assert (queue.find(job_id).status, finished.call_count) == ("running", 0)
    assert "stop" in leased[0].options
