"""Which jobs get a lock, and when they pass it on."""

from datetime import UTC, datetime, timedelta
from types import SimpleNamespace

import pytest
from django.db import connections
from django.test.utils import CaptureQueriesContext

from tests.queues.locks.helpers import put, requests, run, take
from vtrr_django import Queue, QuotaExceeded
from vtrr_django.domain.job.locks import HOLD_SECONDS
from vtrr_django.models.tables import LOCK

pytestmark = pytest.mark.quick_stores("redis")


def test_jobs_get_the_lock_in_order_whatever_their_task_or_priority(queue):
    put(queue, "AB", priority=-5)
    put(queue, "C", priority=9, task="other")
    run(queue, "A", "B", "C")


def test_other_tenants_names_and_jobs_do_not_wait(queue):
    put(queue, "AB")
    put(queue, "C", partition_key="A")
    put(queue, "D", lock="X")
    put(queue, "E", lock="x ")
    put(queue, "F", lock=None)
    run(queue, "ACDEF", "B")


@pytest.mark.parametrize("limit", [2, 25])
def test_each_job_that_ends_lets_one_more_start(queue, limit):
    put(queue, range(limit + 2), lock_limit=limit)
    queue.ack(take(queue, range(limit))[1])
    take(queue, [limit])


def test_each_job_runs_within_its_own_limit(queue):
    put(queue, "AB", lock_limit=3)
    put(queue, "C")
    put(queue, "DE", lock_limit=3)
    run(queue, "AB", "C", "DE")


@pytest.mark.extended
def test_one_call_can_have_many_locks(queue):
    options = {"task": "work", "partition_key": "a", "lock_limit": 6}
    queue.put_all([{"lock": number % 210, **options} for number in range(7 * 210)])
    assert (queue.depth().ready, queue.depth().scheduled) == (6 * 210, 210)


def test_a_lock_holds_across_queues(queues):
    for queue, label in zip(queues * 2, "ABCD", strict=True):
        put(queue, label)
    for queue, other, label in zip(queues * 2, queues[::-1] * 2, "ABCD", strict=True):
        take(other, "")
        queue.ack(*take(queue, label))


@pytest.mark.stores("sqlite", "postgres")
def test_a_batch_keeps_the_order_of_a_lock_across_queues(queues):
    calls = list(zip(queues * 2, "ABCD", strict=True))
    with queues[0].batch(partition_key="a") as batch:
        for queue, label in [*calls, calls[0]]:
            put(queue, label, msg_id=label)
    for queue, label in calls:
        queue.ack(*take(queue, label))
    status = queues[0].find_batch(batch.id)
    assert (status.total, status.completed) == (4, 4)


def test_cancelling_a_batch_passes_its_lock_to_no_member_in_another_queue(make_queues, monkeypatch):
    queues, granted = make_queues({}, {}), []
    with queues[0].batch(partition_key="a") as batch:
        for queue in [*queues * 10, queues[0]]:
            put(queue, "A", ordered=True)
    cancel = queues[1].engine.cancel

    def watch(ids):
        granted.append(queues[1].depth().ready)
        return cancel(ids)

    monkeypatch.setattr(queues[1].engine, "cancel", watch)
    assert queues[0].cancel_batch(batch.id).cancelled == 21
    assert granted == [0, 0]
    run(queues[1])


@pytest.mark.parametrize("how", ["retry", "snooze"])
@pytest.mark.parametrize("delay", [0, 100])
def test_only_an_ordered_job_keeps_the_lock_until_it_runs_again(queue, clock, how, delay):
    put(queue, "AB", ordered=True)
    put(queue, "CD", lock="y")
    for job in take(queue, "AC"):
        getattr(queue, how)(job, delay)
    put(queue, "E", ordered=True)
    assert queue.source.repair_locks() == 0
    assert queue.depth().ready == (1 if delay else 3)
    clock.advance(delay + 1)
    run(queue, "AD", "BC", "E")


def test_a_released_or_reclaimed_job_keeps_the_lock_against_its_old_leases(queue, clock):
    put(queue, "AB")
    queue.release(*(released := take(queue, "A")))
    expired = take(queue, "A")
    clock.advance(601)
    assert queue.reclaim() == 1
    assert not queue.ack(*expired)
    current = take(queue, "A")
    assert not queue.retry(*released)
    take(queue, "")
    queue.ack(*current)
    run(queue, "B")


@pytest.mark.parametrize("config", [{"MAX_TIMEOUTS": 1}])
def test_the_next_job_starts_however_the_holder_ends(queue, clock):
    cancelled, stopped, *_ = put(queue, "ABCDEF", ordered=True)
    queue.cancel(cancelled)
    queue.stop(stopped)
    queue.fail(*take(queue, "C"), "No.")
    [job] = take(queue, "D")
    Queue(queue.name).ack(SimpleNamespace(id=job.id, token=job.token))  # As another process would.
    take(queue, "E")
    clock.advance(601)
    queue.engine.reclaim()  # The queue's own method would also repair the lock.
    run(queue, "F")


@pytest.mark.parametrize("how", ["purge", "erase"])
def test_removing_a_tenants_jobs_frees_only_its_locks(queues, how):
    queue, other = queues
    put(queue, "AB")
    put(queue, "C", delay=100)
    put(other, "D")
    put(queue, "EF", partition_key="b")
    getattr(queue, how)("a")
    run(other, "D")
    run(queue, "E", "F")


@pytest.mark.parametrize("config", [{"PARTITION_BACKLOG": 3}])
def test_a_held_job_is_a_waiting_job(queue, clock):
    _, held, last = put(queue, "ABC")
    clock.advance(500)
    queue.reclaim()
    assert queue.for_tenant("a").find(held).status == "waiting"
    assert {job.id for job in queue.jobs("scheduled").jobs} == {held, last}
    with pytest.raises(QuotaExceeded):
        put(queue, "D")
    assert (queue.cancel(held), requests(queue).count()) == ([held], 2)
    run(queue, "A", "C")


def test_jobs_keep_their_places_for_longer_than_a_day(queue, clock):
    put(queue, "AB", ordered=True)
    put(queue, "C", priority=1)
    queue.retry(*take(queue, "A"), HOLD_SECONDS + 1000)
    clock.advance(int(HOLD_SECONDS) + 1)
    take(queue, "")
    clock.advance(1000)
    run(queue, "A", "B", "C")


def test_delayed_jobs_join_in_the_order_in_which_they_are_due(queue, clock):
    now = datetime.now(UTC)
    put(queue, "E", delay=200, priority=2)
    put(queue, "C", delay=100)
    put(queue, "D", scheduled_at=now + timedelta(seconds=150), priority=1)
    put(queue, "AB", scheduled_at=now - timedelta(seconds=1))
    queue.ack(*take(queue, "A"))
    clock.advance(201)
    run(queue, *"BCDE")


@pytest.mark.parametrize("how", ["requeue", "copy"])
def test_failed_jobs_return_behind_the_waiting_ones(queue, clock, how):
    ids = put(queue, "ABC")
    for label in "AB":
        queue.fail(*take(queue, label), "No.")
    getattr(queue, how)(ids[:2])
    put(queue, "D")
    clock.advance(100)
    queue.reclaim()
    assert queue.depth().ready == 1
    run(queue, *"CABD")


@pytest.mark.parametrize("option", [{"id": "b"}, {"msg_id": "b"}, {"unique": "until_started"}])
def test_a_duplicate_adds_no_request(queue, option):
    put(queue, "A")
    put(queue, "BB", **option)
    put(queue, "C")
    put(queue, "B", **option)
    assert requests(queue).count() == 3
    run(queue, *"ABC")


def test_a_job_that_waits_for_an_identical_one_frees_its_lock(queue):
    put(queue, "A", unique="until_started", lock=None)
    take(queue, "A")
    put(queue, "AB", unique="until_started", ordered=True)
    take(queue, "B")


def test_a_job_from_a_producer_without_the_lock_gets_it_before_it_starts(queue):
    *_, cancelled, invalid = put(queue, ["A", "A", "B", "B", None], lock=None)
    queue.task(name="work", lock="{label}")(lambda self, label: None)
    for job in take(queue, "AB"):
        queue.ack(job)
    assert "needs a string" in queue.find(invalid).reason
    queue.cancel(cancelled)
    run(queue, "A")


def test_jobs_without_a_lock_never_query_its_table(queue):
    put(queue, "AB")
    take(queue, "A")
    with CaptureQueriesContext(connections[queue.config.database]) as queries:
        *_, cancelled = put(queue, "CDE", lock=None, kwargs={"lock": "x"})
        queue.cancel(cancelled)
        completed, failed = take(queue, "CD")
        queue.ack(completed)
        queue.fail(failed, "No.")
        queue.requeue()
    assert [query for query in queries if LOCK in query["sql"]] == []
