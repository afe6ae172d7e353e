"""A job whose transaction commits while the caller has another one open, on a second database."""

import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta
from unittest import mock

import pytest
from django.db import connections, transaction

from tests.combined.clock import Clock
from vtrr_django import StoreUnavailable
from vtrr_django.queues.enqueuing import commit_delay
from vtrr_django.queues.enqueuing.base import BaseQueue

pytestmark = [
    pytest.mark.stores("sqlite", "redis", "postgres"),
    pytest.mark.quick_stores("redis", "postgres"),
    pytest.mark.service("postgres"),
    pytest.mark.service("mariadb"),
    pytest.mark.django_db(transaction=True, databases=["default", "postgres", "mariadb"]),
]

LEGACY = "mariadb"


@pytest.fixture
def queue(make_queue):
    return make_queue(RELIABLE_ENQUEUE=True, LEASE_SECONDS=3600)


@pytest.fixture
def own(queue):
    """A function that opens the transaction which holds the queue's jobs or their records."""
    return lambda: transaction.atomic(using=queue.engine.transaction_alias)


@pytest.fixture
def index(queue):
    return queue.task(name="index")(lambda self, row: None).using(partition_key="a")


@pytest.fixture
def clock():
    with Clock().installed() as clock:
        yield clock


def legacy():
    return transaction.atomic(using=LEGACY)


@contextmanager
def failing_legacy():
    with suppress(ZeroDivisionError), legacy():
        yield
        raise ZeroDivisionError


@contextmanager
def lost_legacy():
    with legacy():
        yield
        connections[LEGACY].close()


def failing(queue, method):
    return mock.patch.object(queue.engine, method, side_effect=StoreUnavailable("It is down."))


def rows(queue):
    """Run the jobs that can start, and return their arguments."""
    found = []
    while jobs := queue.lease(100):
        assert all(map(queue.ack, jobs))
        found += [job.args[0] for job in jobs]
    return found


@pytest.mark.parametrize("outer", [failing_legacy, lost_legacy])
@pytest.mark.parametrize("options", [{}, {"lock": "index"}, {"unique": "until_started"}], ids=str)
def test_committed_jobs_outlive_the_other_transaction(queue, own, index, clock, outer, options):
    with outer():
        for row in range(1, 5):
            with own():
                index.using(**options).enqueue(row)
                transaction.set_rollback(row == 4, queue.engine.transaction_alias)
    assert rows(queue) == []
    clock.advance(61)
    assert rows(queue) == [1, 2, 3]


@pytest.mark.parametrize("options", [{}, {"lock": "index"}, {"unique": "until_started"}], ids=str)
def test_jobs_start_once_the_other_transaction_commits(queue, own, index, options):
    with legacy():
        with own():
            index.using(**options).enqueue(1)
        with own():
            index.using(**options).queue([{"args": [2]}, {"args": [3]}])
        queue.locks.repair()
        assert queue.depth().ready == 0
    index.using(**options).enqueue(4)
    assert rows(queue) == [1, 2, 3, 4]


def test_a_job_outlives_an_inner_rollback(queue, own, index):
    with own(), failing_legacy():
        index.enqueue(1)
    assert rows(queue) == [1]


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.parametrize("is_reliable", [True, False])
@pytest.mark.parametrize("inner", ["default", "postgres"])
def test_any_commit_keeps_a_job(make_queue, clock, inner, is_reliable):
    queue = make_queue(RELIABLE_ENQUEUE=is_reliable)
    for row, outer in enumerate([failing_legacy, legacy]):
        with outer():
            with transaction.atomic(using=inner):
                queue.put_all([{"task": "index", "args": [row]}])
            assert queue.depth().ready == 0
    assert rows(queue) == [1]
    clock.advance(61)
    assert rows(queue) == [0]


def test_batches(queue, own, index, clock):
    with failing_legacy(), own(), queue.batch(partition_key="a") as first:
        index.enqueue(1)
    with legacy():
        with own(), queue.batch(partition_key="a"):
            index.enqueue(2)
        assert queue.depth().ready == 0
    assert rows(queue) == [2]
    clock.advance(61)
    assert (rows(queue), queue.find_batch(first.id).total) == ([1], 1)


@pytest.mark.stores("sqlite", "redis")
def test_a_member_outlives_a_rollback_inside_its_batch(queue, own, index):
    with queue.batch(partition_key="a"), failing_legacy(), own():
        index.enqueue(1)
    assert rows(queue) == [1]


@pytest.mark.parametrize("lock", [None, "index"])
def test_jobs_keep_their_own_delays(queue, own, index, clock, lock):
    index = index.using(lock=lock)
    with legacy():
        with own():
            index.using(delay=10).enqueue(10)
            index.using(scheduled_at=datetime.now(UTC) + timedelta(seconds=50)).enqueue(50)
            index.using(delay=90).enqueue(90)
        clock.advance(11)
        assert rows(queue) == []
    index.using(delay=30).enqueue(30)
    for seconds, due in [(0, []), (11, [10]), (20, [30]), (20, [50]), (40, [90])]:
        clock.advance(seconds)
        assert rows(queue) == due


def test_a_repeated_id_keeps_the_delay_of_its_retry(queue, own, index):
    index.using(id="row-1").enqueue(1)
    queue.retry(queue.lease()[0], 30)
    with legacy(), own():
        assert index.using(id="row-1").enqueue(1) == "row-1"
        index.using(id="row-2").enqueue(2)
    assert rows(queue) == [2]


def test_a_long_transaction_is_only_awaited_for_a_minute(queue, own, index, clock):
    later = mock.patch.object(commit_delay, "time", wraps=time)
    with later as module, legacy():
        with own():
            index.enqueue(1)
        clock.advance(61)
        module.monotonic.return_value = time.monotonic() + 61
        assert queue.retry(queue.lease()[0], 30)
    assert rows(queue) == []


def test_triggers_are_sent_after_the_last_commit(queue, own, index):
    with mock.patch.object(BaseQueue, "dispatcher") as dispatcher, legacy():
        with own():
            index.queue([{"args": [1]}, {"args": [2]}])
        assert dispatcher.mock_calls == []
    assert dispatcher.mock_calls == [mock.call.dispatch(2)]


def test_an_outage_after_the_first_commit_only_delays_the_job(queue, own, index, clock, caplog):
    with failing(queue, "make_ready"), legacy(), own():
        index.enqueue(1)
    assert "may start a minute late: It is down." in caplog.text
    clock.advance(61)
    assert rows(queue) == [1]


@pytest.mark.stores("redis")
def test_an_unsent_job_keeps_its_place_for_a_lock(queue, own, index):
    index = index.using(lock="index")
    with failing(queue, "enqueue"), legacy(), own():
        index.enqueue(1)
    index.enqueue(2)
    queue.reclaim()
    assert rows(queue) == [1, 2]


def test_a_unique_job_runs_again_if_its_duplicate_has_started_early(queue, own, index):
    index = index.using(unique="until_started")
    index.enqueue(1)
    with legacy():
        with own():
            index.enqueue(1)
        assert rows(queue) == [1]
    assert rows(queue) == [1]


@pytest.mark.stores("postgres")
def test_so_does_one_that_was_only_merged_at_its_commit(queue, own, index):
    index = index.using(unique="until_started")
    with legacy():
        with own():
            index.enqueue(1)
            with ThreadPoolExecutor(1) as thread:
                thread.submit(index.enqueue, 1).result()
                thread.submit(connections.close_all)
        assert rows(queue) == [1]
    assert rows(queue) == [1]


@pytest.mark.stores("postgres")
def test_a_job_that_is_locked_for_a_moment_is_still_released(queue, own, index):
    other = connections.create_connection("postgres")
    pause = mock.patch.object(commit_delay, "time", wraps=time)
    with pause as module, legacy():
        with own():
            index.enqueue(1)
        other.cursor().execute("BEGIN; SELECT 1 FROM vtrr_django_job FOR UPDATE")
        module.sleep = lambda seconds: seconds and other.close()
    assert rows(queue) == [1]
