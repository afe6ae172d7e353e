"""Typed arguments, typed results and expiry in every store."""

import logging
import time
from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import pytest

from tests.errors import invalid
from vtrr_django import DuplicateJobError, RetryPolicy, current_job, signals
from vtrr_django.domain.job import NewJob
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.run import Runner
from vtrr_django.testing import assert_enqueued, run_jobs

ID, DUE = UUID(int=7), date(2026, 1, 2)
EXPIRED = "vtrr_django.exceptions.JobExpired"
SOON = 0.02


@dataclass
class Event:
    id: UUID
    details: dict[str, Any]


@pytest.fixture
def queue(make_queue):
    return make_queue(RETRY=RetryPolicy(max_retries=1, base_delay=0, jitter=False))


def work(queue):
    summary = queue.worker().run_burst()
    queue.archive()
    return summary


def test_types_survive_retries_requeues_and_results(queue):
    seen = []

    @queue.task(store_result=True)
    def process(self, doc_id, **more):
        seen.append((doc_id, more))
        assert current_job().args == self.request.args == [doc_id]
        if len(seen) < 3:
            raise self.retry(args=[doc_id], kwargs=more, countdown=0, max_retries=1)
        return {"id": doc_id, **more}

    more = {"lines": [{"due": DUE, "price": Decimal("0.10"), "note": "2026-01-02"}]}
    job_id = process.using(partition_key="a").enqueue(ID, **more)
    assert work(queue).failed == 1
    queue.requeue()
    work(queue)
    assert repr(seen) == repr([(ID, more)] * 3)
    assert repr(queue.find(job_id).result) == repr({"id": ID, **more})


@pytest.mark.stores("sqlite", "redis")
def test_a_message_field_of_any_type_keeps_its_types(queue):
    seen = []

    @queue.handler
    def handle(message: Event):
        seen.append(message)

    queue.publish(message := Event(ID, {"due": DUE, "more": [DUE]}))
    work(queue)
    assert seen == [message]


@pytest.mark.stores("sqlite")
def test_a_leased_job_is_json_until_it_is_decoded(queue):
    task = queue.task(lambda self, doc_id: None)
    task.enqueue(ID, partition_key="a")
    assert_enqueued(task, ID)
    assert_enqueued(task, str(ID), times=0)
    [job] = queue.lease()
    assert (job.args, job.decoded().args, job.decoded().decoded().args) == ([str(ID)], [ID], [ID])


@pytest.mark.stores("sqlite")
def test_an_argument_that_cannot_be_restored_fails_only_its_job(queue):
    task = queue.task(lambda self, at: None)
    payload = '{"args":["09:00"],"kwargs":{},"options":{"types":{"args":{"0":"time Mars/Base"}}}}'
    queue.engine.enqueue([NewJob("bad", task.name, payload)], {})
    task.enqueue(DUE, partition_key="a")
    summary = work(queue)
    assert (summary.failed, summary.retried, summary.succeeded) == (1, 0, 1)
    assert "Mars/Base" in queue.find("bad").reason


def test_repeating_an_id_ignores_options_but_not_arguments(queue):
    task = queue.task(lambda self, value, options: None).using(partition_key="a", id="one")
    task.using(expires=60).enqueue(ID, options=1)
    for _ in ("waiting", "finished"):
        assert task.using(expires=90).enqueue(ID, options=1) == "one"
        work(queue)
    task.using(id="two", expires=60).enqueue(ID, options=1)
    with pytest.raises(DuplicateJobError):
        task.using(id="two", expires=60).enqueue(ID, options=2)


def test_an_expired_job_fails_without_running_or_retrying(queue, listen, caplog):
    ran, started = [], listen(signals.job_started, queue)
    task = queue.task(ran.append, bind=False, name="record", autoretry_for=[Exception])
    now = datetime.now(UTC)
    deadlines = [SOON, now - timedelta(seconds=1), timedelta(minutes=5), now + timedelta(minutes=5)]
    ids = [task.using(partition_key="a", expires=at).enqueue(n) for n, at in enumerate(deadlines)]
    time.sleep(2 * SOON)

    summary = work(queue)

    assert (summary.failed, summary.retried, ran, started.call_count) == (2, 0, [2, 3], 2)
    assert [queue.find(job_id).error_class for job_id in ids] == [EXPIRED, EXPIRED, "", ""]
    assert [r.levelno for r in caplog.records if "expired" in r.message] == [logging.WARNING] * 2


@pytest.mark.extended
@pytest.mark.stores("sqlite", "redis")
def test_a_retry_expires_too(queue):
    @queue.task
    def slow(self):
        time.sleep(0.5)
        raise self.retry(countdown=0)

    job_id = slow.using(partition_key="a", expires=0.5).enqueue()
    assert work(queue).retried <= 1
    assert queue.find(job_id).error_class == EXPIRED


@pytest.mark.stores("sqlite")
def test_a_job_expires_while_it_waits_in_a_worker(queue):
    queue.task(lambda self: None).using(partition_key="a", expires=600).enqueue()
    [lease] = LeaseTracker(queue.source, "w", NoHooks()).finish_and_lease([], 1)
    lease.received_at -= 600
    Runner().run(lease)
    assert lease.outcome.error_class == EXPIRED


@pytest.mark.stores("postgres")
def test_nothing_expires_early_in_a_test_that_has_changed_the_clocks(queue, monkeypatch):
    class Frozen(datetime):
        @classmethod
        def now(cls, tz=None):
            return datetime(2020, 1, 1, tzinfo=tz)

    monkeypatch.setattr(time, "monotonic", Frozen.now(UTC).timestamp)  # as freezegun does
    monkeypatch.setattr("vtrr_django.execution.job_options.datetime", Frozen)
    task = queue.task(lambda self: None)
    task.queue("a", [{"expires": 300}, {"expires": Frozen.now(UTC) + timedelta(minutes=5)}])
    assert run_jobs(queue).succeeded == 2


@pytest.mark.stores("sqlite")
def test_requeuing_restarts_a_duration_but_not_a_deadline(queue, store):
    task = queue.task(lambda self: None).using(partition_key="a")
    duration = task.using(expires=600).enqueue()
    deadline = queue.publish(Event(ID, {}), expires=datetime(2020, 1, 1, tzinfo=UTC))

    @queue.handler
    def handle(message: Event): ...

    store.advance(queue.name, 600)
    assert work(queue).failed == 2
    queue.requeue()
    work(queue)
    assert [queue.find(one).status for one in (duration, deadline)] == ["completed", "failed"]


@pytest.mark.stores("sqlite")
def test_an_invalid_expiry_stores_nothing(queue):
    task, tomorrow = queue.task(lambda self: None), datetime.now(UTC) + timedelta(days=1)
    for options in (
        *({"expires": value} for value in (0, -1, True, "60", DUE, time.time())),
        {"expires": tomorrow.replace(tzinfo=None)},
        {"expires": 60, "delay": 60},
        {"expires": 60, "scheduled_at": tomorrow},
        {"expires": tomorrow, "delay": timedelta(days=2)},
    ):
        with invalid("tasks[1].expires"):
            task.queue("a", [{"expires": 61, "delay": 60}, options])
    assert_enqueued(task, times=0)
    task.using(partition_key="a", expires=60).enqueue()
    assert_enqueued(task.using(expires=timedelta(minutes=1)))
    assert_enqueued(task.using(expires=61), times=0)
