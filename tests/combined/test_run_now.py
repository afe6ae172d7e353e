"""``run_now()`` ends a job's own delay, and nothing else."""

import pytest
from django.db import transaction

from tests.errors import invalid
from tests.queues.locks.helpers import put, run, take

pytestmark = pytest.mark.stores("sqlite", "redis", "postgres", "mariadb")

HOURS = 6 * 3600


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.mark.parametrize(("wait", "retries"), [("delay", 0), ("snooze", 0), ("retry", 1)])
def test_it_ends_a_wait_without_using_a_retry(queue, wait, retries):
    [job_id] = put(queue, "a", lock=None, delay=HOURS if wait == "delay" else None)
    for job in queue.lease():
        assert getattr(queue, wait)(job, delay=HOURS)
    assert [queue.run_now(job_id), queue.run_now(job_id)] == [True, False]
    [job] = take(queue, "a")
    assert (job.delivery_count, queue.run_now(job_id)) == (retries, False)
    assert queue.ack(job)
    assert (queue.run_now(job_id), queue.run_now("unknown")) == (False, False)


def test_an_ordered_locks_retry_runs_before_the_jobs_behind_it(queue):
    first, second = put(queue, "ab", ordered=True)
    assert queue.retry(*take(queue, "a"), delay=HOURS)
    assert (queue.run_now(second), queue.run_now(first)) == (False, True)
    run(queue, "a", "b")


def test_it_waits_for_its_lock_and_leaves_the_locks_other_delays_alone(queue):
    put(queue, "a")
    [sooner], [later] = put(queue, "b", delay=HOURS / 2), put(queue, "c", delay=HOURS)
    assert queue.run_now(later)
    for labels in ("a", "c", ""):
        assert all(map(queue.ack, take(queue, labels)))
    assert queue.explain(sooner).codes == ["delayed"]


def test_it_bypasses_no_pause_limit_or_turn(queue):
    ids = put(queue, "bc", lock=None, delay=HOURS)
    put(queue, "a", lock=None)
    queue.pause("a")
    queue.set_partition("a", limit=2)
    assert all(map(queue.run_now, ids))
    take(queue, "")
    queue.resume("a")
    put(queue, "x", lock=None, partition_key="other")
    assert {job.args[0] for job in queue.lease(2)} == {"a", "x"}
    take(queue, "b")


def test_a_job_that_is_already_due_keeps_its_place(queue, clock):
    [job_id] = put(queue, "a", lock=None, delay=100)
    clock.advance(200)
    assert not queue.run_now(job_id)


@pytest.mark.parametrize("commits", [True, False])
def test_it_waits_for_the_commit(queue, commits):
    [job_id] = put(queue, "a", delay=HOURS)
    with transaction.atomic(alias := queue.config.database):
        assert queue.run_now(job_id)
        transaction.set_rollback(not commits, alias)
    take(queue, "a" if commits else "")


@pytest.mark.stores("sqlite")
def test_a_bad_id_is_refused(queue):
    [job_id] = put(queue, "a", lock=None, delay=HOURS)
    with invalid("job_id"):
        queue.run_now([job_id])
