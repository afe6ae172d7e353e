"""The log of failed attempts."""

from __future__ import annotations

import time
from collections import Counter
from datetime import timedelta
from typing import Any

import pytest
from django.db import connection, connections
from django.db.models import F

from tests.aging import bigint
from tests.contract.jobs import outcome, put
from tests.contract.stores import Store
from tests.races.roles import Note
from vtrr_django import Queue
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.models import FailedAttempt, QueueTotals
from vtrr_django.queues.stats import pruning
from vtrr_django.queues.stats.reader import MAX_ATTEMPTS as SHOWN

pytestmark = pytest.mark.stores("sqlite")
every_database = pytest.mark.stores("sqlite", "postgres", "mariadb")


@pytest.fixture
def queue(make_queue):
    return make_queue(LEASE_SECONDS=30)


def report(queue: Queue, job_id: str) -> list[tuple[str, str, str]]:
    found = queue.figures.attempts(job_id)
    assert sorted(found, key=lambda one: one.at, reverse=True) == found
    return [(one.worker_id, one.error_class, one.reason) for one in found]


def rows(queue: Queue, store: Store) -> Any:
    return FailedAttempt.objects.using(store.history_alias).filter(queue=queue.name)


@every_database
def test_manual_retries_are_recorded(queue, store):
    job_id = queue.publish(Note(), partition_key="a")
    for reason in ("</pre> \u202e \U0001f600 é\0\ud800", RuntimeError("second"), ""):
        [job] = queue.lease(worker_id="me")
        assert queue.retry(job, reason=reason)
    assert not queue.retry(job, reason="a lease that was not ours any more")
    [job] = queue.lease(worker_id="me")
    assert queue.snooze(job)
    [job] = queue.lease(worker_id="me")
    assert queue.fail(job, "dead")
    queue.measure()
    assert report(queue, job_id) == [
        ("me", "", ""),
        ("me", "builtins.RuntimeError", "RuntimeError: second"),
        ("me", "", "</pre> \u202e \U0001f600 é\ufffd\ufffd"),
    ]
    assert rows(queue, store).count() == 3


def test_an_expired_lease_is_recorded(queue, store):
    job_id = queue.publish(Note(), partition_key="a")
    queue.lease()
    store.advance(queue.name, 3600)
    assert queue.reclaim() == 1
    queue.measure()
    [(worker_id, error_class, reason)] = report(queue, job_id)
    assert (worker_id, error_class) == ("", "vtrr_django.LeaseTimeout")
    assert reason


@pytest.mark.extended
@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_each_job_lists_its_own_newest_attempts(queue):
    ids = [queue.publish(Note(), partition_key="a") for _ in range(2)]
    for number in range(SHOWN + 3):
        for job in queue.lease(2):
            assert queue.retry(job, reason=f"{job.id} {number}")
    queue.measure()
    for job_id in ids:
        reasons = [reason for _, _, reason in report(queue, job_id)]
        assert reasons == [f"{job_id} {number}" for number in range(SHOWN + 2, 2, -1)]
    assert queue.figures.attempts("another") == []


def retry_all(queue, reason):
    while jobs := queue.lease(100):
        outcomes = [outcome(OutcomeKind.RETRY, job, delay=3600, reason=reason) for job in jobs]
        assert all(queue.finish(outcomes))


@pytest.mark.extended
@pytest.mark.stores("sqlite", "redis")
def test_a_burst_of_failures_is_recorded(queue, store):
    put(queue.engine, *["a"] * 460)
    retry_all(queue, "burst")
    queue.measure()
    assert rows(queue, store).count() == 460


@pytest.mark.extended
def test_a_tenant_that_keeps_failing_only_loses_its_own_oldest_attempts(queue, store):
    def saved():
        queue.measure()
        reasons = Counter(rows(queue, store).values_list("reason", flat=True))
        rows(queue, store).delete()
        return reasons

    def fail(key, count, reason):
        put(queue.engine, *[key] * count)
        retry_all(queue, reason)

    fail("small", 3, "small")
    fail("large", 10, "oldest")
    fail("large", 1000, "large")
    assert saved() == {"small": 3, "large": 997}

    fail("small", 3, "small")
    fail("large", 60, "large")
    assert saved() == {"small": 3, "large": 47}

    assert saved() == {}
    fail("large", 110, "large")
    assert saved() == {"large": 100}, "A quiet period makes room for another burst."
    assert queue.figures.totals().counts["retried"] == 1186


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
def test_a_slow_save_keeps_attempts_in_order(queue, store):
    def slowly(execute, *args):
        time.sleep(0.01)
        return execute(*args)

    job_id = queue.publish(Note(), partition_key="a")
    assert queue.retry(queue.lease()[0], reason="first")
    queue.measure()
    assert queue.retry(queue.lease()[0], reason="second")
    with connections[store.history_alias].execute_wrapper(slowly):
        queue.measure()
    assert [reason for _, _, reason in report(queue, job_id)] == ["second", "first"]


def test_attempts_are_saved_later_after_a_database_error(queue):
    job_id = queue.publish(Note(), partition_key="a")
    [job] = queue.lease(worker_id="me")
    queue.retry(job, reason="first")

    def fail(*args: Any) -> None:
        raise ZeroDivisionError

    with connection.execute_wrapper(fail), pytest.raises(ZeroDivisionError):
        queue.measure()
    assert queue.figures.attempts(job_id) == []
    [job] = queue.lease(worker_id="me")
    queue.retry(job, reason="second")
    queue.measure()
    assert [reason for _, _, reason in report(queue, job_id)] == ["second", "first"]


@every_database
def test_the_table_is_bounded_in_time_and_in_number(queue, store, monkeypatch):
    job_id = queue.publish(Note(), partition_key="a")

    def go_wrong(*reasons: str) -> None:
        for reason in reasons:
            [job] = queue.lease()
            queue.retry(job, reason=reason)

    go_wrong("old", "older")
    queue.measure()
    kept = pruning.ATTEMPT_RETENTION // timedelta(microseconds=1)
    rows(queue, store).update(at=F("at") - bigint(kept + 60_000_000))
    monkeypatch.setattr(pruning, "MAX_ATTEMPTS", 3)
    go_wrong("a", "b")
    measure_first(queue)
    assert [reason for _, _, reason in report(queue, job_id)] == ["b", "a"]
    go_wrong("c", "d", "e", "f", "g")
    monkeypatch.setattr(pruning, "_MAX_ROWS", 1)
    measure_first(queue)
    reasons = [reason for _, _, reason in report(queue, job_id)]
    assert reasons[:3] == ["g", "f", "e"]
    assert len(reasons) == 4, "all before the one that is one too many are gone"


def measure_first(queue: Queue) -> None:
    """Measure as whoever is the first in a minute, and trims."""
    totals = QueueTotals.objects.using(queue.config.database).filter(queue=queue.name)
    totals.update(sampled_at=None)
    queue.measure()
