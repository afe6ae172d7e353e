"""``PARTITION_BACKLOG``."""

import pickle
from unittest import mock

import pytest
from django.db import connection, transaction
from django.test import TestCase

from tests.contract.stores import STORES
from tests.errors import invalid
from tests.races.roles import Note
from vtrr_django import ConfigurationError, QuotaExceeded, ValidationError
from vtrr_django.models import FailedJob
from vtrr_django.queues.limits import backlog
from vtrr_django.queues.limits.pending import JobIndex

pytestmark = pytest.mark.stores("sqlite")
both_engines = pytest.mark.stores("sqlite", "redis")


def put(queue, count=1, key="a", **options):
    return queue.put_all([{"task": "t", "partition_key": key, **options}] * count)


def rejection(call, *args, **options):
    with pytest.raises(QuotaExceeded) as caught:
        call(*args, **options)
    error = caught.value
    return error.partition_key, error.limit, error.count, error.requested


@pytest.mark.stores(*STORES)
def test_the_tenants_ready_and_scheduled_jobs_count_but_not_its_running_jobs(make_queue):
    queue = make_queue(PARTITION_BACKLOG=5)
    put(queue, 3)
    put(queue, delay=3600)
    queue.lease()
    put(queue, 5, "A")
    assert rejection(put, queue, 3) == ("a", 5, 3, 3)
    put(queue, 2)
    assert rejection(put, queue) == ("a", 5, 5, 1)
    keys = ["A", *map(str, range(60)), "a"]
    expected = dict.fromkeys(keys, 0) | {"a": 5, "A": 5}
    assert queue.engine.count_waiting(keys, 10) == expected


def test_a_backlog_that_is_older_than_its_limit_is_not_counted_in_full(make_queue, monkeypatch):
    limits = {}
    queue = make_queue(PARTITION_BACKLOG=limits.get)
    put(queue, 9)
    limits["a"] = 2
    assert rejection(put, queue) == ("a", 2, 9, 1)
    monkeypatch.setattr(backlog, "COUNT_MARGIN", 1)
    assert rejection(put, queue) == ("a", 2, 3, 1)


def test_a_rejected_call_stores_no_other_tenants_jobs(make_queue):
    queue = make_queue(PARTITION_BACKLOG={"a": 0})
    messages = [Note(), (Note(), {"partition_key": "a"})]
    assert rejection(queue.publish_many, messages) == ("a", 0, 0, 1)
    assert queue.depth().ready == 0


def test_the_exception_can_be_pickled_and_is_not_a_validation_error():
    error = QuotaExceeded("ocr", "acme", 10_000, 9_999, 2)
    error.done = 500
    copy = pickle.loads(pickle.dumps(error))  # noqa: S301
    assert (vars(copy), str(copy)) == (vars(error), str(error))
    assert not isinstance(error, ValidationError)
    assert all(part in str(error) for part in ("'ocr'", "'acme'", "10,000", "9,999"))


def test_a_broken_function_enqueues_nothing(make_queue):
    queue = make_queue(PARTITION_BACKLOG=lambda key: {"a": -1}[key])
    with invalid("PARTITION_BACKLOG['a']"):
        put(queue)
    with pytest.raises(ConfigurationError, match="PARTITION_BACKLOG"):
        put(queue, key="b")
    assert queue.depth().ready == 0


@both_engines
def test_duplicates_are_exempt(make_queue):
    queue = make_queue(PARTITION_BACKLOG=2)
    [first, *_] = put(queue, 3, msg_id="m")
    assert put(queue, 3, id="x") == ["x"] * 3
    assert put(queue, msg_id="m") + put(queue, id="x") == [first, "x"]
    assert rejection(put, queue, 3, msg_id="new") == ("a", 2, 2, 1)


def test_retries_requeues_and_copies_are_exempt(make_queue):
    queue = make_queue(PARTITION_BACKLOG=2)
    put(queue, 2, "")
    retried, failed = queue.lease(2)
    put(queue, 2, "")
    queue.retry(retried)
    queue.fail(failed, "reason")
    queue.copy(failed.id)
    queue.requeue(failed.id)
    assert queue.depth().ready == 5


@pytest.mark.stores("redis", "postgres")
def test_jobs_that_wait_for_the_commit_count_unless_they_are_rolled_back(make_queue):
    queue = make_queue(PARTITION_BACKLOG=4)
    put(queue)
    with transaction.atomic():
        put(queue, msg_id="m")
        with transaction.atomic():
            put(queue)
            put(queue)
            callbacks = list(connection.run_on_commit)
            assert rejection(put, queue, msg_id="other") == ("a", 4, 4, 1)
            assert connection.run_on_commit == callbacks
            transaction.set_rollback(True)
        put(queue, 2)
        put(queue, msg_id="m")
        assert rejection(put, queue, msg_id="other") == ("a", 4, 4, 1)
    assert queue.depth().ready == 4


@pytest.mark.stores("redis")
def test_each_pending_job_is_indexed_once(make_queue):
    queue = make_queue(PARTITION_BACKLOG=100)
    with mock.patch.object(JobIndex, "add", autospec=True, side_effect=JobIndex.add) as add:
        with transaction.atomic():
            for _ in range(20):
                put(queue)
        assert 0 < add.call_count <= 20


@pytest.mark.stores("redis")
def test_jobs_from_captured_callbacks_count_once(make_queue):
    queue = make_queue(PARTITION_BACKLOG=2)
    with transaction.atomic():
        with TestCase.captureOnCommitCallbacks(execute=True):
            put(queue)
        assert rejection(put, queue, 2) == ("a", 2, 1, 2)
        transaction.set_rollback(True)


def test_put_each_stores_the_other_tenants_jobs_before_it_raises(make_queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.enqueuing.enqueue.CHUNK", 1)
    queue = make_queue(PARTITION_BACKLOG=1)
    with pytest.raises(QuotaExceeded) as caught:
        queue.put_each("t", [(key, {}) for key in "abac"])
    assert (caught.value.partition_key, caught.value.done) == ("a", 2)
    assert [job.partition_key for job in queue.lease(5)] == ["b", "c"]


def test_a_job_that_exceeds_the_limit_fails_with_the_reason(make_queue):
    queue = make_queue(PARTITION_BACKLOG=1, RETRY=None)

    @queue.task
    def split(self):
        split.queue("a", [{}, {}])

    split.enqueue(partition_key="a")
    assert queue.worker().run_burst().failed == 1
    failed = FailedJob.objects.get(queue=queue.name)
    assert failed.error_class.endswith("QuotaExceeded")
    assert "limit: 1, waiting jobs: 0, new jobs: 2" in failed.reason
