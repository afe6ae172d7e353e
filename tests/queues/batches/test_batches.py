"""Creating, counting, cancelling and finishing batches."""

import asyncio
import time
from datetime import UTC, datetime
from unittest import mock
from uuid import UUID

import pytest
from asgiref.sync import async_to_sync
from django.core.management import call_command
from django.db import connections, transaction
from django.test.utils import CaptureQueriesContext
from django.utils.translation import gettext_lazy

from tests.contract.rows_read import rows_read
from tests.contract.stores import every_store, one_sql_store, without_reliable_enqueue
from tests.errors import invalid
from tests.queues.batches.helpers import Tasks, counts, summary
from vtrr_django import QuotaExceeded, StoreUnavailable, get_queue, signals, tenant
from vtrr_django.db.store import Store
from vtrr_django.engines.shared.members import Members
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.run import Runner
from vtrr_django.models import Batch, BatchMember
from vtrr_django.testing import run_jobs

pytestmark = [
    pytest.mark.stores("sqlite"),
    pytest.mark.filterwarnings("ignore::vtrr_django.testing.NotIsolatedWarning"),
]


@every_store
def test_every_way_to_end_is_counted_without_any_history(store, make_queue):
    tasks = Tasks(queue := make_queue(COMPLETED_RETENTION=0, MAX_TIMEOUTS=1, RETRY=None))
    batch, ids = tasks.batch("crash", "ack", "ok", "fail", "cancel", "stop", "ok")
    queue.lease(1, "dead")
    store.lapse(queue.name, "dead")
    assert queue.ack(queue.lease(1)[0])
    assert (queue.cancel(ids[4]), queue.stop(ids[5])) == ([ids[4]], "cancelled")
    assert counts(queue, batch) == summary(batch, completed=1, failed=1, cancelled=2, pending=3)
    assert queue.discard(ids[0])
    assert (queue.finish_batches(), queue.find_batch(batch).finished_at) == (0, None)
    run_jobs(queue)
    assert tasks.calls == [summary(batch, completed=3, failed=2, cancelled=2)]
    [failed] = queue.batch_failures(batch)
    assert (failed.id, failed.args, failed.kwargs) == (ids[3], ["fail"], {})
    assert (queue.finish_batches(), run_jobs(queue).jobs, queue.find(ids[2])) == (0, 0, None)


@one_sql_store
def test_a_purge_is_noticed_behind_a_running_member(tasks, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.batches.reading.PAGE_SIZE", 2)
    queue, (batch, _) = tasks.queue, tasks.batch(*"abcde")
    [running] = queue.lease(1)
    assert queue.purge("a") == 4
    queue.finish_batches()
    assert counts(queue, batch) == summary(batch, cancelled=4, pending=1)
    assert queue.release(running)
    queue.purge()
    call_command("vtrr_reclaim", verbosity=0)
    assert queue.lease(1)[0].args == [summary(batch, cancelled=5)]


@one_sql_store
def test_members_that_an_old_worker_ended_are_found_in_the_history(tasks):
    batch, _ = tasks.batch("ok", "fail", "ok")
    with mock.patch.object(Members, "record"):
        run_jobs(tasks.queue)
    assert tasks.calls == [summary(batch, completed=2, failed=1)]


def test_the_callback_goes_first_and_is_exempt_from_the_backlog_limit(make_queue):
    tasks = Tasks(queue := make_queue(PARTITION_BACKLOG=2))
    with pytest.raises(QuotaExceeded):
        tasks.batch("1", "2", "3")
    assert (queue.batches(), queue.depth().ready) == ([], 0)
    tasks.work.queue("a", [{"priority": 99}] * 2)
    batch, _ = tasks.batch()
    [job] = queue.lease(1)
    assert (job.id, job.partition_key, job.args) == (batch, "a", [summary(batch)])


def test_cancelling_the_last_member_calls_back_without_maintenance(tasks):
    for remove in (tasks.queue.cancel, lambda ids: tasks.queue.purge()):
        batch, ids = tasks.batch("ok")
        remove(ids)
        assert tasks.queue.lease(1)[0].args == [summary(batch, cancelled=1)]


@every_store
def test_a_rollback_or_an_exception_leaves_nothing(store, tasks, listen):
    queue, alias = tasks.queue, store.history_alias
    enqueued = listen(signals.job_enqueued, queue)
    with transaction.atomic(using=alias):
        tasks.batch("rolled back")
        tasks.batch()
        transaction.set_rollback(True, using=alias)
    with pytest.raises(ZeroDivisionError), queue.batch(then=tasks.then, partition_key="a"):
        tasks.work.enqueue(tasks.work.enqueue("raised") and 1 / 0)
    assert (queue.batches(), queue.depth().ready, enqueued.call_count) == ([], 0, 0)
    assert not BatchMember.objects.using(alias).exists()
    with transaction.atomic(using=alias), queue.batch(then=tasks.then, partition_key="a") as batch:
        for what in ("savepoint", "kept"):
            with transaction.atomic(using=alias):
                tasks.work.enqueue(what)
                transaction.set_rollback(what == "savepoint", using=alias)
    assert enqueued.call_count == 1
    run_jobs(queue)
    assert (tasks.ran, tasks.calls) == (["kept"], [summary(batch.id, completed=1)])


@pytest.mark.stores("redis")
@without_reliable_enqueue
def test_nothing_is_left_if_redis_is_unavailable(tasks):
    failing = mock.patch.object(tasks.queue.engine, "enqueue", side_effect=StoreUnavailable)
    with failing, pytest.raises(StoreUnavailable):
        tasks.batch("ok")
    assert (Batch.objects.count(), BatchMember.objects.count()) == (0, 0)


@pytest.mark.stores("redis")
@pytest.mark.parametrize("ran", ["not yet", "unarchived", "archived"])
def test_a_crash_after_enqueuing_the_callback_does_not_repeat_it(make_queue, ran):
    tasks = Tasks(queue := make_queue(COMPLETED_RETENTION=0))
    batch, _ = tasks.batch("ok")
    assert queue.ack(queue.lease(1)[0])
    queue.archive()
    enqueue = queue.engine.enqueue
    crash = mock.patch.object(queue.engine, "enqueue", lambda *args: enqueue(*args) and 1 / 0)
    with crash, pytest.raises(ZeroDivisionError):
        queue.finish_batches()
    assert queue.find_batch(batch).finished_at is None
    if ran != "not yet":
        assert queue.ack(queue.lease(1)[0])
    if ran == "archived":
        queue.archive()
    queue.finish_batches()
    assert queue.find_batch(batch).finished_at is not None
    assert queue.depth().ready == (ran == "not yet")


@one_sql_store
def test_a_member_adds_members_unless_the_batch_has_been_cancelled(tasks):
    queue = tasks.queue

    @queue.task
    def unpack(self, then):
        tasks.work.enqueue("no member")
        if then == "cancel":
            Batch.objects.using(queue.config.database).update(cancel_requested_at=1)
        with queue.extend_batch():
            tasks.work.enqueue(f"added before {then}")
        if then == "fail":
            raise ValueError

    for then, expected in [("fail", {"failed": 1}), ("cancel", {"cancelled": 1})]:
        with queue.batch(then=tasks.then, partition_key="a") as batch:
            unpack.enqueue(then)
        run_jobs(queue)
        assert tasks.calls.pop() == summary(batch.id, completed=1, **expected)
    assert [what for what in tasks.ran if "added" in what] == ["added before fail"]


@every_store
def test_cancelling_a_batch_stops_its_running_members_and_no_other_job(tasks, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.batches.reading.PAGE_SIZE", 2)
    queue, (batch, ids) = tasks.queue, tasks.batch(*"abcde")
    other, _ = tasks.batch("other")
    [running] = queue.lease(1)
    cancelled = queue.cancel_batch(UUID(batch))
    assert (cancelled.cancelled, cancelled.pending, cancelled.finished_at) == (4, 1, None)
    assert queue.cancel_batch(batch) == cancelled
    assert queue.find(ids[0]).stop_requested
    assert queue.retry(running, delay=3600)  # Maintenance cancels it.
    run_jobs(queue)
    assert tasks.ran == ["other"]
    assert sorted(tasks.calls, key=str) == [
        summary(batch, cancelled=5),
        summary(other, completed=1),
    ]
    assert queue.cancel_batch(other).cancel_requested_at is None
    assert queue.cancel_batch("unknown") is queue.find_batch("unknown") is None


def test_members_and_the_callback_can_be_in_other_queues(tasks, store, settings):
    queue, names = tasks.queue, [store.new_name() for _ in range(2)]
    more = {names[0]: store.settings(), names[1]: {"DATABASE": "postgres"}}
    settings.VTRR = {"QUEUES": settings.VTRR["QUEUES"] | more}
    near, far = (Tasks(get_queue(name)) for name in names)
    with queue.batch(then=near.then, partition_key="a") as batch:
        tasks.work.enqueue(), near.work.enqueue(partition_key="b")
        with pytest.raises(ValueError, match="another DATABASE"):
            far.work.enqueue()
    run_jobs(queue)
    assert (near.calls, near.queue.find_batch(batch.id)) == ([], None)
    run_jobs(near.queue)
    assert near.calls == [summary(batch.id, completed=2)]


def test_a_batch_that_cannot_call_back_does_not_block_others(tasks, caplog):
    queue, ids = tasks.queue, [tasks.batch("ok")[0] for _ in range(2)]
    broken = Batch.objects.filter(id=ids[0])
    broken.update(callback_job=broken.get().callback_job.replace(queue.name, "removed"))
    run_jobs(queue)
    assert tasks.calls == [summary(ids[1], completed=1)]
    assert f"Could not finish batch {ids[0]}" in caplog.text


def test_a_maintenance_step_that_runs_out_of_time_leaves_the_rest_for_the_next(tasks):
    queue = tasks.queue
    tasks.batch("ok")
    assert queue.ack(queue.lease(1)[0])
    assert queue.finish_batches(changed_only=True, seconds=-1) == 0
    assert queue.finish_batches(changed_only=True) == 1


def test_async_blocks_and_nested_blocks(tasks):
    queue = tasks.queue

    async def create():
        async with queue.batch(then=tasks.then, partition_key="a") as batch:
            await tasks.work.aenqueue()
            closed = asyncio.Event()

            async def late():
                await closed.wait()
                await tasks.work.aenqueue()

            task = asyncio.create_task(late())
        closed.set()
        await task
        return await queue.afind_batch(batch.id)

    assert (async_to_sync(create)().total, queue.depth().ready) == (1, 2)
    with tenant("b"), queue.batch() as outer:
        inner, _ = tasks.batch("1", "2")
        tasks.work.enqueue()
    assert [(one.id, one.total) for one in queue.batches(limit=2)] == [(inner, 2), (outer.id, 1)]
    assert [one.id for one in queue.batches("b")] == [outer.id]
    assert [one.id for one in queue.batches(before=inner, limit=1)] == [outer.id]
    queue.cancel_batch(outer.id)
    assert outer.id not in [one.id for one in queue.batches(unfinished=True)]
    with pytest.raises(RuntimeError, match="one with block"), outer:
        pass


def test_invalid_batches_are_rejected(tasks):
    queue = tasks.queue
    later = tasks.then.using(scheduled_at=datetime(2100, 1, 1, tzinfo=UTC))
    for then in (print, "then", queue.task(name="none")(lambda self: None), later):
        with invalid("then"):
            queue.batch(then=then, partition_key="a")
    with pytest.raises(TypeError, match="no tenant"):
        queue.batch(then=tasks.then)


@pytest.mark.stores("sqlite", slow=["postgres", "mariadb", "redis"])
def test_old_batches_are_pruned_once_their_callbacks_have_run(store, tasks):
    queue, rows = tasks.queue, Batch.objects.using(store.history_alias)
    old, recent = (tasks.batch("ok")[0] for _ in range(2))
    run_jobs(queue)
    waiting, unfinished = tasks.batch()[0], tasks.batch("ok")[0]
    week_ago = Store(store.history_alias).now() - 7 * 86_400_000_000
    rows.update(created_at=week_ago)
    rows.filter(id__in=[old, waiting]).update(finished_at=week_ago)
    queue.prune()
    assert [batch.id for batch in queue.batches()] == [unfinished, waiting, recent]
    assert BatchMember.objects.using(store.history_alias).count() == 2


def test_erasing_a_tenant_does_not_call_back(tasks):
    tasks.batch("ok")
    with tasks.queue.batch(then=tasks.then, partition_key="b") as other:
        tasks.work.enqueue(partition_key="a")
    assert tasks.queue.erase("a").done
    run_jobs(tasks.queue)
    assert tasks.calls == [summary(other.id, cancelled=1)]


@one_sql_store
def test_reading_takes_two_queries_and_other_jobs_take_none(store, tasks):
    queue = tasks.queue
    batch, _ = tasks.batch(*"abc", key="paused")
    queue.pause("paused")
    with CaptureQueriesContext(connections[store.history_alias]) as captured:
        assert queue.find_batch(batch).total == queue.batches()[0].total == 3
        assert len(captured) == 4
        ids = [tasks.work.enqueue(what, partition_key="b") for what in ("ok", "fail", "cancel")]
        assert queue.cancel(ids[2])
        run_jobs(queue, max_jobs=2)
        queue.archive()
        assert (queue.find(ids[0]).status, queue.finish_batches(changed_only=True)) == (
            "completed",
            0,
        )
    tables = ("django_batch", "jobprogress", "stoprequest")
    assert [one["sql"] for one in captured[4:] if any(name in one["sql"] for name in tables)] == []


@one_sql_store
def test_a_burst_runs_the_callback(tasks):
    batch, _ = tasks.batch("ok", "fail")
    tasks.queue.worker(burst=True, concurrency=2).run()
    assert tasks.calls == [summary(batch, completed=1, failed=1)]


@pytest.mark.extended
def test_a_burst_runs_a_callback_that_a_dead_worker_left(tasks, monkeypatch):
    batch, _ = tasks.batch("ok")
    assert tasks.queue.ack(tasks.queue.lease(1)[0])
    monkeypatch.setattr(tasks.queue, "archive", lambda: time.sleep(0.2))  # Maintenance is slow.
    tasks.queue.worker(burst=True).run()
    assert tasks.calls == [summary(batch, completed=1)]


@pytest.mark.stores("redis")
def test_a_worker_calls_back_if_another_process_archived_the_last_member(tasks):
    batch, _ = tasks.batch("ok")
    tracker = LeaseTracker(tasks.queue.source, "worker", mock.Mock())
    [lease] = tracker.finish_and_lease([], 1)
    Runner().run(lease)
    tracker.finish_and_lease([lease], 0)
    with mock.patch.object(Members, "report"):  # The other process's memory is separate.
        tasks.queue.stats()
    assert tasks.queue.finish_batches(changed_only=True) == 1
    assert tasks.queue.find(batch).status == "waiting"


@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_any_name_is_stored(tasks):
    names = {None: None, gettext_lazy("Import"): "Import", "a\0\ud800": "a\ufffd\ufffd"}
    for name, stored in (names | {"📄" * 300: "📄" * 200}).items():
        with tasks.queue.batch(partition_key="a", name=name) as batch:
            tasks.work.enqueue()
        assert tasks.queue.find_batch(batch.id).name == stored


@every_store
def test_an_argument_that_looks_like_a_members_option_is_only_an_argument(make_queue):
    tasks = Tasks(queue := make_queue())
    batch, _ = tasks.batch("ok")
    echo = queue.task(lambda self, **kwargs: kwargs, name="echo", store_result=True)
    job_id = echo.enqueue(vtrr_batch=batch, partition_key="other")
    run_jobs(queue)
    found = queue.find(job_id)
    assert (found.result, found.batch_id) == ({"vtrr_batch": batch}, None)
    assert tasks.calls == [summary(batch, completed=1)]


@pytest.mark.extended
@pytest.mark.stores("sqlite", "postgres", "mariadb")
def test_checking_an_open_batch_does_not_read_its_members(store, make_queue):
    task = (queue := make_queue()).task(lambda self: None, name="member")
    for _ in range(2):
        with queue.batch(partition_key="a"):
            task.queue("a", [{}] * 1000)
    with rows_read(store.alias) as statements:
        assert queue.finish_batches() == 0
    assert sum(rows for rows, _ in statements) < 200, statements


@pytest.mark.quick_stores("redis")
@pytest.mark.parametrize("lock", [{}, {"lock": "x", "ordered": True}], ids=["plain", "ordered"])
def test_during_a_cancellation_workers_only_start_the_first_members(tasks, lock, monkeypatch):
    queue, cancel, started = tasks.queue, tasks.queue.engine.cancel, []
    with queue.batch(partition_key="a") as batch:
        tasks.work.queue(tasks=[{"args": [n], "id": f"job-{n}", **lock} for n in range(700)])

    def cancel_beside_a_worker(ids):
        for job in queue.lease():
            started.append(job.args[0])
            queue.ack(job)
        return cancel(ids)

    monkeypatch.setattr(queue.engine, "cancel", cancel_beside_a_worker)
    queue.cancel_batch(batch.id)
    assert started == [*range(7)]
    assert counts(queue, batch.id) == summary(batch.id, completed=7, cancelled=693)
