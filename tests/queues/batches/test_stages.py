"""Adding a batch's later stages with extend_batch(), and counting its members by task."""

from contextlib import suppress

import pytest
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext

from tests.contract.stores import every_store, one_sql_store
from tests.queues.batches.helpers import Tasks, summary
from vtrr_django import Snooze
from vtrr_django.domain.context.current_batch import EARLIER_CALLS
from vtrr_django.exceptions import Retry
from vtrr_django.models import BatchMember
from vtrr_django.testing import run_jobs

pytestmark = [
    pytest.mark.stores("sqlite"),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]


def run_as_member(tasks, function, **options):
    """Run a function as a batch's only first member, and return how many members there are."""
    with tasks.queue.batch(then=tasks.then, partition_key="a") as batch:
        tasks.queue.task(function, name="unpack").enqueue()
    run_jobs(tasks.queue, **options)
    return tasks.queue.find_batch(batch.id).total


@every_store
def test_a_retry_adds_only_the_calls_that_are_new(tasks):
    attempts, returned = ["aab", "baaac", "cabaa"], []

    def unpack(self):
        names = attempts.pop(0)
        with tasks.queue.extend_batch():
            ids = [tasks.work.enqueue(name) for name in names[:2]]
        with tasks.queue.extend_batch():
            ids += tasks.work.queue([{"args": [name]} for name in names[2:]])
        returned.append(set(zip(names, ids, strict=True)))
        if attempts:
            raise Retry(0) if attempts[1:] else Snooze(0)

    assert run_as_member(tasks, unpack) == 6
    assert sorted(tasks.ran) == list("aaabc")
    assert returned[0] < returned[1] == returned[2]
    assert EARLIER_CALLS == {}


@one_sql_store
def test_a_requeue_adds_no_member_again_even_without_a_history(make_queue):
    tasks = Tasks(queue := make_queue(RETRY=None, COMPLETED_RETENTION=0))
    errors = [ValueError]

    def unpack(self):
        with queue.extend_batch():
            tasks.work.enqueue("plain")
            tasks.work.using(unique="until_started").enqueue("unique")
        if errors:
            raise errors.pop()

    run_as_member(tasks, unpack)
    queue.requeue(restart=True)
    run_jobs(queue)
    assert tasks.ran == ["plain", "unique"]
    assert tasks.calls[-1] == summary(tasks.calls[0]["id"], completed=3, run=2)


def test_equal_calls_of_other_jobs_tenants_or_keys_are_not_repeats(tasks):
    queue, attempts = tasks.queue, iter(range(10))

    @queue.task
    def unpack(self, *, retries):
        with queue.extend_batch():
            tasks.work.enqueue()
            if retries:
                tasks.work.enqueue(partition_key=f"tenant {(attempt := next(attempts))}")
                tasks.work.enqueue(msg_id=f"key {attempt}")
        if retries and not attempt:
            raise Retry(0)

    with queue.batch(partition_key="a"):
        unpack.enqueue(retries=True), unpack.enqueue(retries=False)
    run_jobs(queue)
    assert len(tasks.ran) == 6


def test_equal_calls_in_different_steps_and_items_are_not_repeats(tasks):
    def add():
        with tasks.queue.extend_batch():
            tasks.work.enqueue()

    def unpack(self):
        self.step("first", add)
        self.step("second", add)
        for _ in self.iterate("items", range(2)):
            add()
            self.step("inner", add)
        add()

    assert run_as_member(tasks, unpack, interrupt=True) == 8


@one_sql_store
def test_calls_that_were_rolled_back_are_added_by_the_retry(store, tasks):
    attempts = [1, 2, 3]

    def unpack(self):
        attempt = attempts.pop(0)
        with suppress(KeyError), tasks.queue.extend_batch():
            tasks.work.enqueue("stored")
            raise KeyError
        with tasks.queue.extend_batch():
            tasks.work.enqueue("stored")
            with transaction.atomic():
                tasks.work.enqueue("savepoint")
                transaction.set_rollback(attempt == 1)
        with transaction.atomic(store.history_alias):
            with tasks.queue.extend_batch():
                tasks.work.enqueue("transaction")
            transaction.set_rollback(attempt == 1, store.history_alias)
        if attempts:
            raise Retry(0)

    assert run_as_member(tasks, unpack) == 4
    assert sorted(tasks.ran) == ["savepoint", "stored", "transaction"]


def test_repeated_calls_need_no_room_in_the_backlog(make_queue):
    tasks, attempts = Tasks(make_queue(PARTITION_BACKLOG=3, RETRY=None)), []

    def unpack(self):
        attempts.append(None)
        with tasks.queue.extend_batch():
            tasks.work.queue([{"args": [n], "delay": 3600} for n in range(3)])
        if len(attempts) == 1:
            raise Retry(0)

    with tasks.queue.batch(partition_key="a"):
        job_id = tasks.queue.task(unpack).enqueue()
    run_jobs(tasks.queue)
    assert (tasks.queue.find(job_id).status, len(attempts)) == ("completed", 2)


@every_store
def test_stages_are_counted_in_two_queries(store, tasks):
    queue = tasks.queue

    @queue.task(name="z-unpack")
    def unpack(self):
        with queue.extend_batch():
            ids = [tasks.work.enqueue(what) for what in ("ok", "fail", "cancel", "ok", "ok")]
        queue.cancel(ids[2])

    with queue.batch(partition_key="a") as batch:
        unpack.enqueue()
    run_jobs(queue, max_jobs=3)
    queue.archive()
    with CaptureQueriesContext(connections[store.history_alias]) as queries:
        stages = queue.for_tenant("a").batch_stages(batch.id)
    assert len(queries) == 2
    assert [
        (one.task_name, one.total, one.completed, one.failed, one.cancelled, one.pending)
        for one in stages
    ] == [("z-unpack", 1, 1, 0, 0, 0), ("work", 5, 1, 1, 1, 2)]
    assert queue.batch_stages(batch.id) == stages
    assert queue.batch_stages("unknown") == queue.for_tenant("b").batch_stages(batch.id) == []


def test_the_members_of_an_earlier_release_are_one_stage(tasks):
    batch, _ = tasks.batch("ok", "ok")
    BatchMember.objects.update(task_name=None)
    assert [(one.task_name, one.total) for one in tasks.queue.batch_stages(batch)] == [("", 2)]
