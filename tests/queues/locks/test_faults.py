"""Locks after crashes, beside open transactions and older workers, and in races."""

import time
from functools import partial
from unittest import mock

import pytest
from django.core.management import call_command
from django.db import connections, transaction

from tests.contract import jobs as old_worker
from tests.contract.stores import without_reliable_enqueue
from tests.queues.locks.helpers import crashing, put, requests, run, take
from tests.races.threads import Background, together
from tests.races.waiting import until
from vtrr_django import StoreUnavailable
from vtrr_django.domain.job import Outcome, OutcomeKind
from vtrr_django.domain.job.locks import Stage
from vtrr_django.domain.leasing.request import LeaseRequest
from vtrr_django.engines.shared import lock_requests
from vtrr_django.engines.sql import lock_calls
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.models.tables import LOCK
from vtrr_django.queues.locks import rows

concurrent = pytest.mark.stores("postgres", "mariadb")


@pytest.mark.parametrize("how", ["ack", "retry", "cancel"])
def test_maintenance_passes_on_a_lock_after_a_crash(queue, how):
    ids = put(queue, range(120 if how == "cancel" else 1))
    put(queue, "B")
    with crashing():
        if how == "cancel":
            queue.cancel(ids)
        else:
            getattr(queue, how)(*take(queue, [0]), *[100] * (how == "retry"))
    take(queue, "")
    call_command("vtrr_reclaim", verbosity=0)
    queue.cancel(ids)
    run(queue, "B")


def test_jobs_run_although_their_producer_died_after_storing_them(queue, clock):
    with crashing():
        put(queue, "AB")
    clock.advance(31)
    queue.source.repair_locks()
    run(queue, "A", "B")


@pytest.mark.parametrize("config", [{"RERUN_FINISHED_IDS": True}])
def test_a_job_does_not_wait_for_the_request_of_its_earlier_run(queue):
    put(queue, "A", id="a", ordered=True)
    with crashing():
        queue.ack(*take(queue, "A"))
    put(queue, "A", id="a", ordered=True)
    assert queue.source.repair_locks() == 1
    run(queue, "A")


def test_a_worker_without_locks_keeps_the_order_and_the_delay_of_a_retry(queue, clock):
    put(queue, "AB", ordered=True)
    for kind in (OutcomeKind.RETRY, OutcomeKind.ACK):
        [job] = old_worker.take(queue.engine, 10)
        queue.engine.finish([Outcome(kind=kind, job_id=job.id, token=job.token, delay=100)])
        assert queue.source.repair_locks() == (kind is OutcomeKind.ACK)
        clock.advance(101)
    run(queue, "B")


@pytest.mark.stores("sqlite")
def test_repairs_reach_every_lock_in_turn(queue, monkeypatch):
    monkeypatch.setattr(rows, "PAGE_SIZE", 2)
    for name in range(30):
        put(queue, "AB", lock=name)
    with crashing():
        queue.ack(take(queue, "A" * 30)[0])
    assert sum(queue.source.repair_locks() for _ in range(4)) == 1


def test_a_job_whose_turn_comes_while_it_is_being_held_starts(queue):
    put(queue, "AB")
    queue.retry(*take(queue, "A"))
    leased = queue.source.exchange(LeaseRequest((), 2, "worker", 60)).jobs
    hold, second = map(queue.source.start_unique, sorted(leased, key=lambda job: job.args))
    queue.ack(second)
    queue.finish([hold])
    run(queue, "A")


def test_a_job_that_a_race_has_granted_beyond_a_limit_waits(queue):
    put(queue, "A")
    running, [job_id] = take(queue, "A"), put(queue, "B", lock_limit=2)
    requests(queue).filter(id=job_id).update(stage=Stage.GRANTED, permit="x/1")
    assert queue.source.repair_locks() == 1
    take(queue, "")
    queue.ack(*running)
    run(queue, "B")


def test_a_job_of_an_unknown_queue_keeps_its_turn(queues, settings):
    queue, other = queues
    for one, label in zip((queue, other, queue), "ABC", strict=True):
        put(one, label)
    both = settings.VTRR
    settings.VTRR = {"QUEUES": {queue.name: both["QUEUES"][queue.name]}}
    queue.ack(*take(queue, "A"))
    assert queue.source.repair_locks() == 0
    settings.VTRR = both
    assert other.source.repair_locks() == 1
    run(other, "B")
    run(queue, "C")


@pytest.mark.stores("redis")
@without_reliable_enqueue
def test_without_the_database_only_jobs_with_a_lock_are_refused_or_postponed(queue, clock):
    put(queue, "AB", ordered=True)
    with mock.patch("vtrr_django.db.store.Store.call", side_effect=StoreUnavailable("Down.")):
        with pytest.raises(StoreUnavailable):
            put(queue, "C")
        put(queue, "D", lock=None)
        queue.ack(*take(queue, "D"))
    clock.advance(10)
    run(queue, "A", "B")


def test_a_rollback_leaves_nothing(queue):
    with transaction.atomic(queue.config.database):
        put(queue, "AB")
        transaction.set_rollback(True, queue.config.database)
    run(queue)


@concurrent
@pytest.mark.parametrize("unique", [False, "until_started"])
def test_nothing_waits_for_an_open_enqueue(store, queue, unique):
    def work():
        put(queue, "CD", unique=unique)
        queue.retry(*take(queue, "A"))
        queue.source.repair_locks()
        run(queue, "C", "D", "A")

    put(queue, "A")
    with transaction.atomic(store.alias):
        put(queue, "B", unique=unique)
        Background(work).result()
    run(queue, "B")


@concurrent
def test_an_open_enqueue_does_not_take_a_free_lock(store, queue):
    with transaction.atomic(store.alias):
        put(queue, "B")
        Background(lambda: put(queue, "A")).result()
    run(queue, "A", "B")


@pytest.mark.stores("mariadb")
def test_an_enqueue_waits_for_a_lock_that_was_taken_since_it_was_free(queue, monkeypatch):
    put(queue, "A")
    monkeypatch.setattr(lock_requests, "is_requested", mock.Mock(side_effect=[False, True]))
    put(queue, "B")
    run(queue, "A", "B")


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("error", ["lock_not_available", "query_canceled"])
def test_a_grant_that_fails_after_the_commit_fails_no_enqueue(store, queue, error):
    with connections[store.alias].cursor() as cursor:
        cursor.execute(
            "CREATE SEQUENCE pg_temp.grants; "
            "CREATE FUNCTION pg_temp.fail_once() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN "
            f"IF nextval('pg_temp.grants') = 1 THEN RAISE {error}; END IF; RETURN NEW; END $$; "
            f"CREATE TRIGGER fails BEFORE UPDATE ON {LOCK} EXECUTE FUNCTION pg_temp.fail_once()"
        )
        try:
            put(queue, "A")
        finally:
            cursor.execute("DROP FUNCTION pg_temp.fail_once CASCADE; DROP SEQUENCE pg_temp.grants")
    run(queue, "A")


@concurrent
def test_an_older_job_that_commits_late_waits_for_the_holders(store, queue):
    with transaction.atomic(store.alias):
        put(queue, "AB", lock_limit=2)
        Background(lambda: put(queue, "CDE", lock_limit=2)).result()
    run(queue, "CD", "AB", "E")


@concurrent
@pytest.mark.parametrize("commits", [True, False])
def test_a_worker_does_not_wait_for_an_open_cancellation(store, queue, commits):
    _, second, _ = put(queue, "ABC")
    [first] = take(queue, "A")
    with transaction.atomic(store.alias):
        queue.cancel(second)
        Background(partial(queue.ack, first)).result()
        transaction.set_rollback(not commits, store.alias)
    assert queue.source.repair_locks() == (not commits)
    run(queue, *("C" if commits else "BC"))


@pytest.mark.extended
@pytest.mark.parametrize("limit", [1, 3])
def test_racing_producers_and_workers_need_no_repair(queue, limit, caplog):
    running, ended, peaks = set(), [], []

    def produce(name):
        for number in range(25):
            put(queue, [f"{name}{number:02}"], lock_limit=limit)

    def work():
        while jobs := queue.lease():
            running.add((job := jobs[0]).id)
            queue.renew(job)
            peaks.append(len(running))
            running.remove(job.id)
            if job.args[0].endswith("5") and not job.delivery_count:
                queue.retry(job)
            else:
                ended.append(job.args[0])
                queue.ack(job)
        return len(ended) == 50

    together(partial(produce, "a"), partial(produce, "b"), *[partial(until, work, "the jobs")] * 4)
    assert max(peaks) <= limit
    assert "Cleanup failed" not in caplog.text
    run(queue)


def test_a_job_is_released_if_the_reply_to_the_second_request_is_lost(queue):
    put(queue, "AB")
    tracker, exchange = LeaseTracker(queue.source, "w", NoHooks()), queue.engine.exchange
    [first] = tracker.finish_and_lease([], 1)
    first.outcome = old_worker.outcome(OutcomeKind.ACK, queue.source.start_unique(first.job))

    def lose_jobs(request):
        if (reply := exchange(request)).jobs:
            raise StoreUnavailable("The connection was reset.")
        return reply

    with mock.patch.object(queue.engine, "exchange", lose_jobs):
        assert tracker.finish_and_lease([first], 1) == []
    assert queue.depth().leased == 1
    tracker.recover()
    run(queue, "B")


def test_a_prefetched_job_that_starts_late_checks_its_lock_again(queue, clock, monkeypatch):
    put(queue, "AB")
    [late] = queue.source.exchange(LeaseRequest((), 1, "frozen", 60)).jobs
    clock.advance(61)
    monkeypatch.setattr(lock_calls, "time", mock.Mock(monotonic=lambda: time.monotonic() + 61))
    queue.reclaim()
    queue.ack(*take(queue, "A"))
    take(queue, "B")
    assert queue.source.start_unique(late).kind is OutcomeKind.SNOOZE


def test_an_exchange_leases_the_job_behind_an_abandoned_request(queue):
    _, gone, _ = put(queue, "ABC")
    with crashing():
        queue.cancel(gone)
    ack = old_worker.outcome(OutcomeKind.ACK, *take(queue, "A"), has_lock=True)
    [job] = queue.source.exchange(LeaseRequest([ack], 1, "worker", 60)).jobs
    assert job.args == ["C"]
