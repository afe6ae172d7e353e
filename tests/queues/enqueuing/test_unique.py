"""Unique jobs and debounce."""

from datetime import timedelta
from uuid import UUID

import pytest
from django.db import transaction

from tests.contract.stores import every_store
from tests.errors import invalid
from tests.races.roles import Note
from tests.races.threads import Background
from vtrr_django import Queue, signals
from vtrr_django.testing import assert_enqueued, run_jobs

pytestmark = pytest.mark.stores("sqlite")


def declare(queue, **options):
    task = queue.task(lambda self, pk, full=False: None, name="reindex", **options)
    return task.using(partition_key="a")


def test_jobs_are_compared_by_tenant_task_and_arguments(make_queue):
    queue = make_queue()
    task = declare(queue, unique="until_finished")
    first = task.enqueue(7)
    same = [task.enqueue(pk=7), task.enqueue(7, False), *task.queue([{"args": [7]}] * 2)]
    same += queue.put_all([{"task": "reindex", "partition_key": "a", "args": [7]}])
    assert set(same) == {first}
    assert task.enqueue({"x": 1, "y": UUID(int=1)}) == task.enqueue({"y": UUID(int=1), "x": 1})
    by_pk = task.using(unique_on="pk")
    assert by_pk.enqueue(9, "x") == by_pk.enqueue(9, "y") != by_pk.enqueue(10, "y")
    queue.purge()
    task.enqueue(7), task.enqueue(7, True), task.enqueue("7")
    task.using(partition_key="b").enqueue(7), task.using(unique=False).enqueue(7)
    queue.put_all([{"task": "other", "partition_key": "a", "kwargs": {"pk": 7}, "debounce": 0}])
    assert queue.depth().ready == 6


@every_store
def test_until_finished_lasts_through_retries_and_crashes_but_no_longer(store, make_queue):
    queue = make_queue(MAX_TIMEOUTS=2)
    task = declare(queue, unique="until_finished")

    def crash(job):
        for _ in range(2):
            assert task.enqueue(7) == job.id
            store.lapse(queue.name, "w")
            queue.lease(1, "w")

    def cancel(job):
        assert queue.retry(job, delay=60)
        assert queue.cancel(task.enqueue(7)) == [job.id]

    ids = []
    for end in (queue.ack, lambda job: queue.fail(job, "no"), crash, cancel, queue.ack):
        ids.append(task.enqueue(7))
        [job] = queue.lease(5, "w")
        assert task.enqueue(7) == job.id
        end(job)
        queue.archive()
    assert len(set(ids)) == 5


@every_store
def test_requests_during_a_run_give_one_more_run_after_it(store, make_queue):
    queue = make_queue(PARTITION_RATE="2/h burst 2", LEASE_SECONDS=3600)
    task = declare(queue, unique="until_started")
    first = task.enqueue(7)
    [running] = queue.lease()
    second = task.enqueue(7)
    for _ in range(3):
        assert (queue.lease(), task.enqueue(7), queue.job(second).state.name) == (
            ([], second, "SCHEDULED")
        )
        store.advance(queue.name, 31)
    assert queue.ack(running)
    assert [job.id for job in queue.lease()] == [second] != [first]


@every_store
def test_a_lost_lease_takes_no_key(make_queue):
    queue = make_queue()
    first = declare(queue, unique="until_started").enqueue(7)
    assert queue.lease()
    assert not queue.engine.take_msg_id(first, "old token", "key", "spare")


def test_leasing_returns_although_postponed_jobs_keep_becoming_ready(make_queue, monkeypatch):
    for name in ("MIN_WAIT", "MAX_WAIT"):
        monkeypatch.setattr(f"vtrr_django.queues.unique.starting.{name}", 0)
    queue = make_queue()
    task = declare(queue, unique="until_started")
    for expected in (1, 0):
        task.enqueue(7)
        assert len(queue.lease()) == expected


@pytest.mark.extended
@pytest.mark.stores("postgres", "redis", slow=["mariadb"])
@pytest.mark.parametrize("kind", ["until_started", "until_finished"])
@pytest.mark.parametrize("on_commit", [True, False])
def test_a_job_that_runs_before_the_commit_absorbs_nothing(make_queue, kind, on_commit):
    queue = make_queue(ENQUEUE_ON_COMMIT=on_commit)
    task = declare(queue, unique=kind)
    first = task.enqueue(7)
    with transaction.atomic(using=queue.engine.transaction_alias):
        assert task.enqueue(7) == first
        Background(lambda: queue.ack(queue.lease()[0])).result()
        assert Background(queue.lease).result() == []
    assert queue.depth().ready == 1


@pytest.mark.stores("sqlite", "redis")
def test_one_transaction_gives_one_job_even_if_it_starts_at_once(make_queue, listen):
    queue = make_queue()
    task = declare(queue, unique="until_started")
    for number in (1, 2):
        with transaction.atomic():
            task.enqueue(7)
            transaction.on_commit(lambda: queue.ack(queue.lease()[0]))
            task.enqueue(7)
        queue.archive()
        assert (queue.depth().ready, queue.stats()["completed"]) == (0, number)
    task.enqueue(7)
    enqueued = listen(signals.job_enqueued, queue)
    with transaction.atomic():
        task.enqueue(7)
    assert (queue.depth().ready, enqueued.call_count) == (1, 1)


def test_debounce_merges_calls_and_messages_into_one_delayed_job(make_queue):
    queue = make_queue()
    task = declare(queue).using(debounce=timedelta(seconds=30))

    @queue.handler(unique="until_finished", unique_on=[])
    def note(message: Note):
        pass

    for number in range(3):
        task.enqueue(7), queue.publish(Note(number)), queue.publish(Note(), unique=False)
    assert_enqueued(task, 7, times=1)
    assert (run_jobs(queue).succeeded, run_jobs(queue, skip_delays=True).succeeded) == (4, 1)


@pytest.mark.parametrize(
    ("options", "path"),
    [
        ({"unique": True}, "unique"),
        ({"unique": "until_started", "unique_on": ["id"]}, "unique_on"),
        ({"unique_on": ["pk"]}, "unique_on"),
        ({"unique": "until_started", "msg_id": "m"}, "msg_id"),
        ({"debounce": 5, "delay": 5}, "debounce"),
        ({"debounce": 5, "expires": 4}, "expires"),
    ],
)
def test_invalid_options(options, path):
    queue = Queue("default")
    with invalid(path):
        declare(queue).using(**options).enqueue(7)
    if path.startswith("unique"):
        with invalid(path):
            declare(Queue("default"), **options)
