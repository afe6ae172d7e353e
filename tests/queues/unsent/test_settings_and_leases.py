"""After a loss, no job starts until operators' settings and workers' leases are back."""

import threading

import pytest

from tests.queues.unsent.helpers import (
    database_down,
    drain,
    evict,
    flush,
    once,
    output,
    put,
    recover,
    recover_by_leasing,
    restores,
    snapshot,
)
from tests.races.waiting import until
from tests.steps.helpers import working
from vtrr_django import StoreUnavailable
from vtrr_django.testing import run_jobs

PAUSES = {
    "queue": (lambda queue: queue.pause(), lambda queue: queue.resume()),
    "tenant": (lambda queue: queue.pause("a"), lambda queue: queue.resume("a")),
    "task": (lambda queue: queue.pause_task("work"), lambda queue: queue.resume_task("work")),
}


@pytest.fixture
def server(forgetful):
    return forgetful


@pytest.fixture(params=["flush", "snapshot", "evict"])
def lose(request, queue, server):
    """A function that makes Redis lose what the test has done."""
    queue.reclaim()
    if request.param == "snapshot":
        return snapshot(server)
    if request.param == "evict":
        return lambda: [evict(server, key) for key in ("state", "settings", "limits")]
    return lambda: flush(server)


@once
@pytest.mark.parametrize("what", PAUSES)
def test_a_pause_returns_before_any_job_starts(tasks, lose, clock, what):
    queue, (pause, resume) = tasks.queue, PAUSES[what]
    put(queue, ["before"])
    pause(queue)
    lose()
    put(queue, ["after"])
    run_jobs(queue)
    recover(queue, clock)
    run_jobs(queue)
    assert tasks.ran == []
    resume(queue)
    run_jobs(queue)
    assert sorted(tasks.ran) == ["after", "before"]


@pytest.mark.parametrize("what", PAUSES)
def test_a_snapshot_does_not_bring_back_a_pause(tasks, server, clock, what):
    queue, (pause, resume) = tasks.queue, PAUSES[what]
    put(queue, "A")
    pause(queue)
    restart = snapshot(server)
    resume(queue)
    restart()
    recover(queue, clock)
    run_jobs(queue)
    assert tasks.ran == ["A"]


def test_shares_limits_and_rates_return(queue, lose, clock):
    queue.set_partition("a", share=2.5, limit=2)
    queue.set_partition("b", rate="1/h")
    queue.set_partition("c", limit=1)
    queue.set_partition("c", limit=None)
    lose()
    for key in "abc":
        put(queue, range(3), partition_key=key)
    recover_by_leasing(queue, clock)
    assert sorted(job.partition_key for job in queue.lease(10)) == list("aabccc")
    assert {one.partition_key: one.share for one in queue.partitions()}["a"] == 2.5


def test_a_change_right_after_a_loss_keeps_the_other_settings(queue, lose):
    queue.set_partition("a", share=2)
    queue.pause("b")
    lose()
    queue.set_partition("a", limit=3)
    found = {one.partition_key: (one.share, one.limit, one.paused) for one in queue.partitions()}
    assert found == {"a": (2, 3, False), "b": (1, None, True)}


def test_vtrr_resume_finds_a_paused_task_after_an_eviction(tasks, server, clock):
    queue = tasks.queue
    put(queue, "A")
    queue.pause_task("work")
    run_jobs(queue)
    evict(server, "state")
    assert "not paused" not in output("vtrr_resume", "--task=work")
    recover(queue, clock)
    run_jobs(queue)
    assert tasks.ran == ["A"]
    assert "not paused" in output("vtrr_resume", "--task=work")


def test_pausing_a_task_right_after_a_loss_keeps_the_other_pauses(tasks, lose):
    queue = tasks.queue
    queue.pause_task("work")
    lose()
    queue.pause_task("then")
    assert sorted(queue.paused_tasks()) == ["then", "work"]


def test_no_job_starts_after_a_loss_while_the_database_is_down(queue, server):
    queue.pause("a")
    put(queue, "B", partition_key="b")
    with database_down():
        assert queue.ack(*queue.lease())
        flush(server)
        put(queue, "A")
        with pytest.raises(StoreUnavailable):
            queue.lease()


@once
def test_a_running_job_is_taken_back(queue, lose, clock):
    put(queue, ["renewed", "finished", "abandoned", "waiting"])
    renewed, finished, _ = queue.lease(3)
    queue.reclaim()
    lose()
    assert queue.lease(10) == []
    assert (queue.renew(renewed), queue.ack(finished)) == (True, True)
    clock.advance(61)
    assert [job.args[0] for job in queue.lease(10)] == ["abandoned", "waiting"]
    assert queue.ack(renewed)


@once
@pytest.mark.parametrize("report", ["renew", "ack"])
def test_a_running_jobs_worker_is_the_first_to_notice(queue, server, clock, report):
    put(queue, "A")
    [job] = queue.lease()
    flush(server)
    assert getattr(queue, report)(job)
    queue.reclaim()
    assert report == "ack" or queue.renew(job)
    clock.advance(61)
    assert queue.lease() == []


def test_a_running_job_keeps_its_lock(queue, lose, clock):
    put(queue, "AB", lock="x")
    [job] = queue.lease(2)
    queue.reclaim()
    lose()
    queue.reclaim()
    assert queue.renew(job)
    clock.advance(61)
    queue.reclaim()
    assert queue.lease() == []
    assert queue.ack(job)
    assert drain(queue) == ["B"]


@once
def keeps_its_lease(queue, job, clock):
    """Renew a lease after a restart. Return whether no other job starts while it is held."""
    for seconds in (0, 30, 1800, 1800):
        clock.advance(seconds)
        assert queue.renew(job)
        queue.reclaim()
    return queue.lease() == [] and queue.ack(job)


@once
def test_a_job_that_is_newer_than_a_snapshot_keeps_its_lease(queue, server, clock):
    queue.reclaim()
    restart = snapshot(server)
    put(queue, "A")
    [job] = queue.lease()
    restart()
    assert keeps_its_lease(queue, job, clock)


@once
@pytest.mark.parametrize("was_taken_back", [False, True])
def test_a_lease_replaces_the_earlier_one_in_a_snapshot(queue, server, clock, was_taken_back):
    put(queue, "A")
    [first] = queue.lease()
    if was_taken_back:
        flush(server)
        queue.reclaim()
        assert queue.renew(first)
        clock.advance(61)
    restart = snapshot(server)
    assert queue.retry(first, 0)
    [second] = queue.lease()
    restart()
    assert keeps_its_lease(queue, second, clock)


@once
def test_a_snapshots_unique_job_does_not_overlap_the_next_one(queue, server, clock):
    put(queue, "A", unique="until_started")
    [first] = queue.lease()
    restart = snapshot(server)
    assert queue.ack(first)
    put(queue, "A", unique="until_started")
    [second] = queue.lease()
    restart()
    assert keeps_its_lease(queue, second, clock)


def test_an_expired_lease_is_not_taken_back_without_a_loss(queue, clock):
    put(queue, "A")
    [job] = queue.lease(lease_seconds=10)
    clock.advance(20)
    queue.reclaim()
    assert (queue.renew(job), queue.ack(job), drain(queue)) == (False, False, ["A"])


@once
def test_a_worker_neither_repeats_nor_overlaps_its_job(configure, server, caplog):
    queue = configure(LEASE_SECONDS=2, RECLAIM_INTERVAL=1)
    starts, go = [], threading.Event()

    @queue.task(name="work", bind=False)
    def work(label):
        starts.append(label)
        assert label != "A" or go.wait(60)

    with working(queue, concurrency=2):
        put(queue, "A")
        until(lambda: starts, "the first job")
        flush(server)
        put(queue, "B")
        until(lambda: "B" in starts, "the second job")
        go.set()
    assert (starts, drain(queue), len(restores(caplog))) == (["A", "B"], [], 1)


@pytest.mark.parametrize("is_lost", [True, False])
def test_a_running_job_is_not_cancelled(queue, server, clock, is_lost):
    ids = put(queue, "AB")
    [job] = queue.lease()
    if is_lost:
        flush(server)
        with pytest.raises(StoreUnavailable, match="which jobs are running"):
            queue.cancel(ids)
        queue.reclaim()
        assert queue.renew(job)
        clock.advance(61)
    assert (queue.cancel(ids), queue.ack(job), drain(queue)) == (ids[1:], True, [])


@once
def test_stopping_waits_for_a_worker_to_report_its_job(configure, server):
    queue = configure(LEASE_SECONDS=2, RECLAIM_INTERVAL=1)
    started, go = threading.Event(), threading.Event()

    @queue.task(name="work", bind=False)
    def work(label):
        started.set()
        assert go.wait(60)

    with working(queue):
        [job_id] = put(queue, "A")
        until(started.is_set, "the job")
        flush(server)
        result = queue.stop(job_id)
        go.set()
    assert result == "requested"


@once
def test_a_job_that_has_run_through_a_rebuild_stops(configure, server):
    queue = configure(LEASE_SECONDS=2, RECLAIM_INTERVAL=1)
    started, stopped = threading.Event(), threading.Event()

    @queue.task(name="work")
    def work(self, label):
        started.set()
        until(lambda: self.stopping, "the request")
        stopped.set()

    with working(queue):
        [job_id] = put(queue, "A")
        until(started.is_set, "the job")
        flush(server)
        assert queue.stop(job_id) == "requested"
        until(stopped.is_set, "the stop")
