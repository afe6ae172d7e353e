"""``explain()`` names exactly the reasons why a job is waiting."""

from dataclasses import replace
from datetime import timedelta

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.contract.jobs import put
from tests.queues.locks import helpers as locks
from tests.races.threads import Background
from vtrr_django import JobYielded, Snooze, current_job
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.job.postponement import postponement_of
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.run import Runner

pytestmark = pytest.mark.stores("sqlite", "redis", "postgres", slow=["mariadb"])
sqlite = pytest.mark.stores("sqlite")


@pytest.fixture
def served(make_queue):
    """A function that returns a queue for which a worker has been seen."""

    def make(**settings):
        queue = make_queue(**settings)
        queue.measure("worker")
        return queue

    return make


@pytest.fixture
def queue(served):
    return served()


def run_one(queue):
    tracker = LeaseTracker(queue.source, "worker", NoHooks())
    [lease] = tracker.finish_and_lease([], 1)
    Runner().run(lease)
    tracker.finish_and_lease([lease], 0)


def blocked_by(queue, job_id, code, seconds=None):
    """Return a job's only reason, which must keep it from starting for this long."""
    explanation = queue.explain(job_id)
    assert (explanation.status, explanation.codes, explanation.blocked) == ("waiting", [code], True)
    start = explanation.earliest_start
    left = start and (start - queue.depth().now).total_seconds()
    assert left == (seconds and pytest.approx(seconds, abs=60))
    assert not queue.lease(10)
    return explanation.reasons[0]


def test_a_job_waits_for_its_tenants_other_jobs(queue):
    first, _, second = put(queue.engine, *"aba")
    [urgent] = put(queue.engine, "a", priority=5)
    found = [queue.explain(job_id) for job_id in (urgent, first, second)]
    assert [one.codes for one in found] == [["next"], ["jobs_ahead"], ["jobs_ahead"]]
    assert str(found[2]) == "2 other jobs of this tenant come first."
    assert [one.reasons[0].place for one in found] == [None, 2, 3]
    assert {(one.blocked, one.earliest_start) for one in found} == {(False, None)}


@pytest.mark.stores("sqlite", "redis")
def test_a_tenant_only_sees_an_exact_place(queue):
    ids = put(queue.engine, *"a" * 101)
    reasons = [queue.for_tenant("a").explain(job_id).reasons[0] for job_id in ids[-2:]]
    assert [(one.code, one.place) for one in reasons] == [("jobs_ahead", 100), ("jobs_ahead", None)]


def test_a_large_backlog_takes_no_more_queries(queue):
    counts = []
    for size in (2, 300):
        *_, job_id = put(queue.engine, *map(str, range(size)), *"a" * size)
        with CaptureQueriesContext(connections[queue.config.database]) as queries:
            explanation = queue.explain(job_id)
        counts.append(len(queries))
    assert 0 < counts[0] == counts[1] <= 10
    assert str(explanation) == "At least 100 of this tenant's 302 ready jobs come first."


def test_other_states_have_no_reasons(queue):
    ids = put(queue.engine, *"aaa")
    done, failed, _ = queue.lease(3)
    queue.ack(done)
    queue.fail(failed, "broken")
    queue.pause()
    found = [(one.status, one.reasons) for one in map(queue.explain, ids)]
    assert found == [("completed", ()), ("failed", ()), ("running", ())]
    assert queue.explain("unknown") is None


def test_no_worker(clock, queue):
    [job_id], [later] = put(queue.engine, "a", delay=100), put(queue.engine, "a", delay=3600)
    clock.advance(200)
    [reason] = queue.explain(job_id).reasons
    assert (reason.code, reason.blocking) == ("no_worker", True)
    assert f"vtrr_worker --queue {queue.name}" in reason.hint
    assert queue.explain(later).codes == ["delayed"]
    queue.measure("worker")
    assert queue.explain(job_id).codes == ["next"]


@sqlite
def test_a_new_lease_shows_that_there_is_a_worker(clock, make_queue):
    queue = make_queue()
    _, job_id = put(queue.engine, *"aa")
    assert queue.lease(lease_seconds=3600)
    assert queue.explain(job_id).codes == ["next"]
    clock.advance(100)
    assert queue.explain(job_id).codes == ["no_worker"]


@sqlite
def test_celery_workers_are_only_expected_for_a_job_that_can_start(make_queue):
    queue = make_queue(CELERY_QUEUE="jobs")
    paused, free = put(queue.engine, *"ab")
    queue.engine.pause("a")
    assert queue.explain(paused).codes == ["tenant_paused"]
    assert queue.explain(free).codes == ["no_worker"]


@pytest.mark.parametrize(("key", "scope"), [((), "queue"), (("a",), "tenant")])
def test_a_pause_and_a_throttle(queue, key, scope):
    [job_id], [later] = put(queue.engine, "a"), put(queue.engine, "a", delay=7200)
    queue.pause(*key)
    blocked_by(queue, job_id, f"{scope}_paused")
    both = queue.explain(later)
    assert (both.codes, both.earliest_start) == ([f"{scope}_paused", "delayed"], None)
    queue.resume(*key)
    queue.throttle(600, *key)
    blocked_by(queue, job_id, f"{scope}_throttled", 600)
    blocked_by(queue, later, "delayed", 7200)


@pytest.mark.parametrize(("setting", "scope"), [("RATE", "queue"), ("PARTITION_RATE", "tenant")])
def test_a_rate(served, setting, scope):
    queue = served(**{setting: "1/h"})
    first, job_id = put(queue.engine, *"aa")
    assert queue.explain(first).codes == ["next"]
    queue.ack(queue.lease()[0])
    blocked_by(queue, job_id, f"{scope}_rate", 3600)
    queue.throttle(7200, *(["a"] if scope == "tenant" else []))
    blocked_by(queue, job_id, f"{scope}_throttled", 7200)


def test_limits_that_cannot_be_read(served):
    queue = served(PARTITION_RATE=lambda key: {"healthy": None}[key])
    broken, healthy = put(queue.engine, "gone", "healthy")
    queue.throttle(600, "healthy")
    assert not queue.lease()
    assert "KeyError" in blocked_by(queue, broken, "unreadable_limits").error
    blocked_by(queue, healthy, "tenant_throttled", 600)


def test_a_concurrency_limit(served):
    queue = served(PARTITION_LIMIT=1)
    _, job_id = put(queue.engine, *"aa")
    [job] = queue.lease(2)
    blocked_by(queue, job_id, "concurrency_limit")
    queue.ack(job)
    assert queue.explain(job_id).codes == ["next"]


def test_a_queue_limit(served):
    queue = served(LIMIT=1)
    _, job_id = put(queue.engine, *"ab")
    [job] = queue.lease(2)
    assert blocked_by(queue, job_id, "queue_limit").hint == "Its LIMIT is 1."
    queue.ack(job)
    assert queue.explain(job_id).codes == ["next"]


def test_a_reserve_within_a_queue_limit(served):
    queue = served(LIMIT=3, RESERVE=1)
    *_, job_id = put(queue.engine, *"aaa")
    queue.lease(2)
    assert "Raise LIMIT" in queue.explain(job_id).reasons[0].hint


def test_a_reserve(served):
    queue = served(RESERVE=1, MAX_CONCURRENCY=3)
    queue.source.report_slots("worker", 4)
    request = LeaseRequest((), 1, "worker", 60, capacity=4)
    ids = put(queue.engine, *"ababab")
    for _ in range(2):
        assert queue.source.exchange(request).jobs
    assert queue.explain(ids[3]).codes == ["next"]
    assert queue.source.exchange(request).jobs
    assert queue.explain(ids[3]).codes == queue.explain(ids[4]).codes == ["reserve"]
    assert not queue.source.exchange(request).jobs
    [newcomer] = put(queue.engine, "c")
    assert queue.explain(newcomer).codes == ["next"]
    assert queue.source.exchange(request).jobs
    assert queue.explain(ids[3]).codes == ["next"]  # No worker is free.
    assert queue.explain(ids[4]).codes == ["reserve"]  # Its tenant has all that it may have.


def test_a_lock_and_its_holder(clock, served):
    queue = served(LEASE_SECONDS=3600)
    holder, waiting = locks.put(queue, "12")
    [later] = locks.put(queue, "3", delay=600)
    assert queue.explain(holder).codes == ["next"]
    [job] = locks.take(queue, "1")
    assert blocked_by(queue, waiting, "lock").jobs == ((queue.name, holder),)
    blocked_by(queue, later, "delayed", 600)
    clock.advance(700)
    queue.measure("worker")
    blocked_by(queue, later, "lock")
    queue.ack(job)
    assert queue.explain(waiting).codes == ["next"]


def test_an_identical_unique_job(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.unique.starting.MIN_WAIT", 600)
    task = queue.task(name="sync", unique="until_started")(lambda self: None)
    task.enqueue(partition_key="a")
    [running] = queue.lease()
    job_id = task.enqueue(partition_key="a")
    for _ in ("ready", "postponed"):
        assert blocked_by(queue, job_id, "unique").jobs == ((queue.name, running.id),)
    assert queue.explain(task.enqueue(partition_key="b")).codes == ["next"]
    queue.purge("b")
    queue.ack(running)
    blocked_by(queue, job_id, "postponed", 600)


@sqlite
def test_a_merged_job_is_followed(queue):
    task = queue.task(name="sync", unique="until_started")(lambda self: None)
    failed = task.enqueue(partition_key="a")
    queue.fail(queue.lease()[0], "broken")
    waiting = task.enqueue(partition_key="a")
    queue.requeue(failed)
    assert queue.explain(failed).codes == queue.explain(waiting).codes == ["next"]


def test_the_last_of_a_delay_a_retry_and_a_snooze(clock, queue):
    @queue.task(name="flaky")
    def flaky(self):
        if self.request.retries:
            raise Snooze(900)
        raise self.retry(exc=OSError("no réseau " + "x" * 5000), countdown=600)

    job_id = flaky.enqueue(partition_key="a", delay=300)
    blocked_by(queue, job_id, "delayed", 300)
    clock.advance(301)
    run_one(queue)
    reason = blocked_by(queue, job_id, "retry", 600)
    assert (reason.error_class, len(reason.error)) == ("builtins.OSError", 201)
    assert "no réseau" in reason.error
    assert postponement_of(replace(queue.job(job_id), postponement=None)).code == "retry"
    clock.advance(601)
    run_one(queue)
    assert not blocked_by(queue, job_id, "snoozed", 900).error


@pytest.mark.parametrize("end", ["release", "crash"])
def test_an_unknown_task(clock, queue, monkeypatch, end):
    monkeypatch.setattr("vtrr_django.execution.outcomes.UNKNOWN_TASK_DELAY", 50)
    [job_id] = put(queue.engine, "a")
    assert queue.explain(job_id).codes == ["next"]  # Workers may have other code than we do.
    run_one(queue)
    blocked_by(queue, job_id, "unknown_task")
    clock.advance(51)
    [job] = queue.lease(lease_seconds=100)
    if end == "release":
        queue.release(job)
    else:
        clock.advance(101)
        assert queue.explain(job_id).codes == ["lease_expired", "no_worker"]
        assert queue.engine.reclaim()
    queue.measure("worker")
    assert queue.explain(job_id).codes == ["next"]


def test_a_yield(queue):
    @queue.task(name="long")
    def long(self):
        current_job().step("first", int)
        raise JobYielded

    job_id = long.enqueue(partition_key="a")
    run_one(queue)
    explanation = queue.explain(job_id)
    assert (explanation.codes, explanation.blocked) == (["yielded"], False)


@sqlite
def test_a_celery_retry_that_keeps_its_lease(served):
    queue = served(CELERY_QUEUE="jobs")
    [job_id] = put(queue.engine, "a")
    [job] = queue.lease(lease_seconds=timedelta(hours=1))
    assert queue.explain(job_id).codes == []
    outcome = Outcome(kind=OutcomeKind.RETRY, job_id=job_id, token=job.token, reason="Oops")
    queue.recorder.finished([outcome], [True])
    queue.measure()
    assert [(one.code, one.error) for one in queue.explain(job_id).reasons] == [("retry", "Oops")]
    queue.renew(job)
    assert queue.explain(job_id).codes == []


@pytest.mark.extended
@pytest.mark.stores("postgres", "mariadb")
def test_an_open_transaction(clock, queue):
    job_id, other = put(queue.engine, *"ab")
    clock.advance(10)
    with transaction.atomic(queue.config.database):
        queue.engine.set_partition("a", share=2)
        found = Background(lambda: [queue.explain(one).codes for one in (job_id, other)]).result()
    assert found == [["open_transaction"], ["next"]]


@sqlite
def test_a_tenant_learns_nothing_about_others(served):
    queue = served(RATE="1/h burst 2")
    mine, [job_id] = queue.for_tenant("a"), put(queue.engine, "a")
    alone = mine.explain(job_id)
    put(queue.engine, *"bb")
    own, _ = queue.lease(2)
    queue.retry(own, 600, reason=KeyError("b's secret"))
    rate, retry = mine.explain(job_id).reasons
    assert (rate.code, rate.until, retry.code) == ("queue_rate", None, "retry")
    assert {one.hint + one.error for one in (rate, retry, *alone.reasons)} == {""}
    assert "secret" in queue.explain(job_id).reasons[1].error


@pytest.mark.stores("redis")
@pytest.mark.parametrize("is_due", [False, True])
def test_a_removed_job_leaves_no_error_in_redis(clock, queue, is_due):
    ids, commands = put(queue.engine, *"abcd"), queue.engine.commands
    for job in queue.lease(4):
        queue.retry(job, 600, reason="private")
    if is_due:
        clock.advance(601)
        queue.reclaim()
        assert queue.engine.fail_ready(ids[3], "stopped", "")
    queue.cancel(ids[0])
    queue.erase("b")
    queue.purge()
    assert commands.read(("HLEN", commands.keys["lease_info"])) == [0]


@pytest.mark.stores("redis")
def test_erasing_removes_the_errors_that_an_old_process_left_in_redis(queue):
    ids, commands = put(queue.engine, *"bc"), queue.engine.commands
    queue.retry(queue.lease(2)[0], 600, reason="kept")
    left = [value for number in range(2500) for value in (number, "0 0 private")]
    commands.call("HSET", commands.keys["lease_info"], *left)
    assert queue.erase("a").done
    assert {one.decode() for one in commands.call("HKEYS", commands.keys["lease_info"])} == set(ids)
