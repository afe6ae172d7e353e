"""Unique jobs with expiry, stopping, retries, requeuing and each other."""

from contextlib import nullcontext
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from itertools import permutations
from unittest import mock

import pytest
from django.db import transaction

from tests.contract.stores import every_store, one_sql_store
from vtrr_django import JobExpired
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.job_options import check_expiry
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.run import Runner
from vtrr_django.models import MergedJob
from vtrr_django.queues.schedules import definition
from vtrr_django.queues.unique import starting
from vtrr_django.testing import fire_schedule, run_jobs

pytestmark = one_sql_store
both_kinds = pytest.mark.parametrize("kind", ["until_started", "until_finished"])


def unique(tasks, kind, **options):
    return tasks.work.using(partition_key="a", unique=kind, **options)


def waiting(queue):
    return (depth := queue.depth()).ready + depth.scheduled


@both_kinds
@pytest.mark.parametrize(
    ("first", "second", "wait", "runs"),
    [
        (10, None, 9999, True),
        (None, 10, 9999, True),
        (10, 100, 90, True),
        (10, 100, 110, False),
        (200, 10, 130, True),
        (10, timedelta(hours=1), 9999, True),
        (timedelta(hours=-1), 100, 90, True),
    ],
)
def test_a_job_expires_with_its_latest_request(tasks, clock, kind, first, second, wait, runs):
    ids = set()
    for expires, seconds in ((first, 60), (second, wait)):
        at = datetime.now(UTC) + expires if isinstance(expires, timedelta) else expires
        ids.add(unique(tasks, kind, expires=at).enqueue())
        clock.advance(seconds)
    run_jobs(tasks.queue)
    assert (len(ids), tasks.ran) == (1, ["ok"] * runs)


@every_store
@both_kinds
@pytest.mark.parametrize("when", ["leased", "failing"])
def test_a_request_is_done_although_a_worker_already_has_the_expired_job(tasks, clock, kind, when):
    tracker = LeaseTracker(tasks.queue.source, "w", NoHooks())
    unique(tasks, kind, expires=10).enqueue()
    clock.advance(60)
    [lease] = tracker.finish_and_lease([], 1)
    if when == "failing":
        Runner().run(lease)
    [job_id] = {unique(tasks, kind).enqueue() for _ in range(2)}
    if when == "leased":
        Runner().run(lease)
    tracker.finish_and_lease([lease], 0)
    run_jobs(tasks.queue)
    assert (tasks.ran, tasks.queue.find(job_id).status) == (["ok"], "completed")


def test_a_job_that_was_leased_in_time_keeps_its_expiry_but_serves_later_requests(tasks):
    """A remote worker checks the expiry itself, after the server has started the job."""
    first = unique(tasks, "until_finished", expires=10).enqueue()
    [job] = tasks.queue.lease()
    assert (job.options["expires"], unique(tasks, "until_finished").enqueue()) == (10, first)
    lease = LeaseTracker(tasks.queue.source, "w", NoHooks()).adopt(job)
    lease.received_at -= 60
    check_expiry(lease)
    lease.job = replace(job, options={"expires": 10})
    with pytest.raises(JobExpired):
        check_expiry(lease)


@pytest.mark.parametrize("end", ["fail", "retry"])
def test_a_job_that_is_being_stopped_absorbs_no_request(tasks, clock, end):
    queue, task = tasks.queue, unique(tasks, "until_finished")
    first = task.enqueue()
    [running] = queue.lease()
    assert queue.stop(first) == "requested"
    with queue.batch(partition_key="a"):
        second = task.enqueue()
    with transaction.atomic(queue.config.database):
        assert task.enqueue() == task.enqueue() == second
    assert task.enqueue() == second
    assert (queue.lease(), waiting(queue)) == ([], 1)
    assert queue.fail(running, "Stopped") if end == "fail" else queue.retry(running, delay=9999)
    clock.advance(31)
    run_jobs(queue)
    assert (tasks.ran, queue.find(second).status) == (["ok"], "completed")


@every_store
@both_kinds
@pytest.mark.parametrize("action", ["requeue", "copy"])
def test_identical_failures_run_again_as_one_job(tasks, kind, action):
    queue, failed = tasks.queue, []
    for _ in range(4):
        failed.append(unique(tasks, kind).enqueue())
        assert queue.fail(queue.lease()[0], "No")
    ids = getattr(queue, action)(failed)
    assert (len(ids), waiting(queue)) == (4, 1)
    [job] = queue.lease(4)
    assert queue.ack(job)
    assert {(one.id, one.status) for one in map(queue.find, ids)} == {(job.id, "completed")}


@every_store
def test_requests_while_a_job_keeps_retrying_leave_one_job(tasks):
    queue, ids = tasks.queue, []
    for _ in range(12):
        ids.append(unique(tasks, "until_started").enqueue())
        [job] = queue.lease(12)
        assert (job.id, queue.retry(job, delay=600)) == (ids[-1], True)
    assert (waiting(queue), {queue.find(one).id for one in ids}) == (1, {ids[-1]})
    queue.prune()
    assert queue.cancel(ids[0]) == [ids[0]]
    assert (waiting(queue), queue.find(ids[0]), queue.stop(ids[0])) == (0, None, None)
    merged = MergedJob.objects.using(queue.config.database)
    assert merged.update(updated_at=0) == 11
    queue.prune()
    assert not merged.exists()


def test_a_job_is_not_postponed_beyond_its_deadline(tasks, monkeypatch):
    queue, task = tasks.queue, unique(tasks, "until_started", expires=20)
    task.enqueue()
    assert queue.lease()
    second = task.enqueue()
    later = mock.Mock(now=lambda zone: datetime.now(zone) + timedelta(hours=1))
    monkeypatch.setattr(starting, "datetime", later)  # Its age alone would postpone it by 30 s.
    assert queue.lease() == []
    job = queue.job(second)
    assert job.enqueued_at < job.ready_at < job.enqueued_at + timedelta(seconds=20)


@pytest.mark.parametrize("order", [1, -1])
def test_the_two_kinds_take_turns_even_if_they_are_always_leased_together(tasks, clock, order):
    queue = tasks.queue
    unique(tasks, "until_started").enqueue()
    assert queue.retry(queue.lease()[0], delay=0 if order == 1 else 1)
    queue.schedule("often", tasks.work, every=60, partition_key="a", skip_if_running=True)
    fire_schedule("often", queue)
    started = []
    for _ in range(4):
        clock.advance(31)
        jobs = queue.lease(2)
        started.append(len(jobs))
        assert all(map(queue.ack, jobs))
    assert (max(started), sum(started), waiting(queue)) == (1, 2, 0)


@every_store
@pytest.mark.parametrize("order", list(permutations(["user", "hourly", "daily"], 2)), ids="-".join)
def test_a_scheduled_job_never_overlaps_an_identical_one(tasks, clock, order):
    queue = tasks.queue
    task = queue.task(lambda self: None, name="sync", unique="until_started")
    for name in ("hourly", "daily"):
        queue.schedule(name, task, every=60, tenants=lambda: ["a"], skip_if_running=True)

    def request(source):
        return (
            [task.enqueue(partition_key="a")] if source == "user" else fire_schedule(source, queue)
        )

    request(order[0])
    [running], second = queue.lease(), request(order[1])
    assert queue.lease() == []
    assert not any(request(source) for source in order if source != "user")
    assert queue.ack(running)
    clock.advance(31)
    assert [job.id for job in queue.lease(5)] == second != []
    assert len(request(order[0])) == 1


@pytest.mark.parametrize("is_old", [False, True], ids=["this release", "0.2.0"])
def test_a_schedule_skips_a_tenant_whose_job_waits_for_a_retry(tasks, is_old):
    queue, task = tasks.queue, tasks.work.using(unique="until_started")
    queue.schedule("s", task, every=60, tenants=lambda: ["a", "b"], skip_if_running=True)
    with (
        mock.patch.object(definition, "skip_unfinished", lambda _, jobs: jobs)
        if is_old
        else nullcontext()
    ):
        fire_schedule("s", queue)
    retried, completed = queue.lease(2)
    assert (queue.retry(retried, delay=60), queue.ack(completed)) == (True, True)
    [new] = fire_schedule("s", queue)
    assert queue.job(new).partition_key == completed.partition_key


@pytest.mark.parametrize("reads", [1, 2])
def test_a_job_that_starts_while_its_schedule_fires_is_not_repeated(tasks, reads):
    queue, task = tasks.queue, tasks.work.using(unique="until_started")
    queue.schedule("s", task, every=60, partition_key="a", skip_if_running=True)
    ids, read_jobs, started = fire_schedule("s", queue), queue.engine.read_jobs, []

    def read_and_start(*args, **kwargs):
        found = read_jobs(*args, **kwargs)
        if spy.call_count == reads:
            started.extend(job.id for job in queue.lease())
        return found

    with mock.patch.object(queue.engine, "read_jobs", side_effect=read_and_start) as spy:
        assert (fire_schedule("s", queue), started) == ([], ids)


def test_a_skipped_run_extends_the_waiting_jobs_expiry(tasks, clock):
    queue, task = tasks.queue, tasks.work.using(unique="until_started")
    queue.schedule("s", task, every=60, partition_key="a", skip_if_running=True, expires=90)
    for _ in range(2):
        fire_schedule("s", queue)
        clock.advance(60)
    assert (run_jobs(queue).failed, tasks.ran) == (0, ["ok"])
