"""An enqueue that returns and commits keeps its jobs, and any error comes before the commit."""

import threading
from contextlib import nullcontext
from datetime import timedelta
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.db import OperationalError, connection, transaction
from django.utils import timezone

from tests.backend import tasks as django_tasks
from tests.backend.helpers import on
from tests.queues.unsent.helpers import (
    down,
    frozen,
    killed_after_the_push,
    killed_before_the_push,
    once,
    put,
    ready,
    records,
    unsent,
)
from tests.races.waiting import until
from vtrr_django import DuplicateJobError, QuotaExceeded, StoreUnavailable, get_queue, signals
from vtrr_django.engines.shared.records import JobRecords
from vtrr_django.testing import isolate_queues, run_jobs

anywhere = pytest.mark.parametrize("block", [transaction.atomic, nullcontext])


def test_a_healthy_redis_gets_the_jobs_at_the_commit(queue, listen):
    enqueued = listen(signals.job_enqueued, queue)
    with transaction.atomic():
        ids = put(queue, "AB")
        with transaction.atomic():
            put(queue, "X")
            transaction.set_rollback(True)
        queue.reclaim()
        assert ready(queue) == []
    assert (ready(queue), unsent()) == (["A", "B"], 0)
    assert [call.kwargs["ids"] for call in enqueued.call_args_list] == [ids]


@anywhere
def test_every_entry_point_survives_an_outage(tasks, server, settings, block, listen):
    queue, work, later = tasks.queue, tasks.work, []
    settings.TASKS = {"default": django_tasks.FAIR}
    enqueued = listen(signals.job_enqueued, queue)
    with down(server), block():
        ids = [
            work.enqueue("enqueue", partition_key="a"),
            async_to_sync(work.aenqueue)("aenqueue", partition_key="a"),
            *work.queue("a", [{"args": ["queue"]}]),
            *queue.put_each("work", [("a", {"args": ["put_each"]})]),
        ]
        result = on(queue, django_tasks.echo, partition_key="a").enqueue("django")
        result.refresh()
        transaction.on_commit(lambda: later.append("called"))
    assert (later, enqueued.call_count) == (["called"], 0)
    queue.reclaim()
    assert enqueued.call_args.kwargs["ids"] == [*ids, result.id]
    run_jobs(queue)
    queue.archive()
    result.refresh()
    assert tasks.ran == ["enqueue", "aenqueue", "queue", "put_each"]
    assert (result.status, records()) == ("SUCCESSFUL", 0)


def test_a_rollback_during_an_outage_leaves_nothing(tasks, server):
    with down(server), transaction.atomic():
        put(tasks.queue, "A", lock="x")
        tasks.batch("ok")
        transaction.set_rollback(True)
    assert (records(), tasks.queue.batches(), tasks.queue.locks.has_requests()) == (0, [], False)


def test_a_job_keeps_all_of_its_fields(queue, server):
    options = {"weight": 3, "priority": -2, "parent_id": "p", "partition_key": "É 🙂 "}
    label = "50% 'a' \\ 🙂"
    [direct] = put(queue, [label], **options)
    with down(server):
        [saved] = put(queue, [label], **options)
    queue.reclaim()
    for name in ("payload", *options):
        assert getattr(queue.job(saved), name) == getattr(queue.job(direct), name)


def test_a_delay_counts_from_the_enqueue(queue, server, clock):
    due_at = timezone.now() + timedelta(hours=1)
    with down(server):
        put(queue, ["elapsed"], delay=50)
        put(queue, ["later"], delay=200)
        [fixed] = put(queue, ["fixed"], scheduled_at=due_at)
        clock.advance(100)
    queue.reclaim()
    assert ready(queue) == ["elapsed"]
    assert abs(queue.job(fixed).ready_at - due_at) < timedelta(milliseconds=1)
    clock.advance(110)
    queue.reclaim()
    assert ready(queue) == ["elapsed", "later"]


def test_an_earlier_callback_that_raises_loses_nothing(queue):
    with pytest.raises(ZeroDivisionError), transaction.atomic():
        transaction.on_commit(lambda: 1 / 0)
        put(queue, "A")
    queue.reclaim()
    assert ready(queue) == ["A"]


def test_redis_and_the_database_fail_after_the_commit(queue, server):
    failing = mock.patch.object(JobRecords, "update_named", side_effect=OperationalError)
    with down(server), failing, transaction.atomic():
        put(queue, "A")
    queue.reclaim()
    assert (ready(queue), unsent()) == (["A"], 0)


@once
@pytest.mark.parametrize("count", [1, 100])
@pytest.mark.parametrize("state", ["waiting", "running", "finished", "archived"])
def test_a_job_that_was_pushed_is_not_sent_again(queue, state, count):
    with killed_after_the_push():
        put(queue, range(count))
    leased = [] if state == "waiting" else queue.lease(count)
    for job in leased if state != "running" else ():
        assert queue.ack(job)
    if state == "archived":
        queue.archive()
    queue.reclaim()
    assert (queue.depth().ready, unsent()) == (count - len(leased), 0)


@anywhere
@pytest.mark.parametrize("limit", [None, 100])
def test_only_one_upload_waits_for_a_frozen_redis(
    configure, server, block, limit, caplog, patience
):
    queue = configure(PARTITION_BACKLOG=limit)
    put(queue, ["before"])
    patience()
    router, callers = queue.engine.commands._router, []
    run = router.run

    def spy(operation):
        callers.append(threading.current_thread())
        return run(operation)

    with frozen(server), mock.patch.object(router, "run", spy):
        for label in range(20):
            with block():
                put(queue, [label])
    # With SQLite's write lock, not even the first one may wait.
    has_lock = limit and block is transaction.atomic and connection.vendor == "sqlite"
    assert callers.count(threading.current_thread()) == (0 if has_lock else 1)
    assert caplog.text.count("will be sent later") == 1
    queue.reclaim()  # Redis may also have run the command that timed out.
    assert ready(queue) == ["before", *range(20)]
    until(lambda: queue.job(*put(queue, ["after"])), "a direct enqueue")


@anywhere
def test_a_backlog_limit_counts_the_records_during_an_outage(configure, server, block):
    queue = configure(PARTITION_BACKLOG=5)
    put(queue, "AB")
    with down(server), block():
        put(queue, "CD")
        for _ in range(3):
            put(queue, "E", unique="until_started")
        with pytest.raises(QuotaExceeded):
            put(queue, "F")
        put(queue, "GHI", partition_key="b")
    queue.reclaim()
    assert (ready(queue), ready(queue, "b")) == (list("ABCDE"), list("GHI"))


def test_on_commit_false_needs_redis_in_a_transaction(tasks, server):
    task = tasks.work.using(partition_key="a", on_commit=False)
    with transaction.atomic():
        task.enqueue("kept")
        transaction.set_rollback(True)
    with down(server):
        with transaction.atomic(), pytest.raises(StoreUnavailable):
            task.enqueue("refused")
        task.enqueue("outside")
    tasks.queue.reclaim()
    assert ready(tasks.queue) == ["kept", "outside"]


@anywhere
@pytest.mark.parametrize("key", ["id", "msg_id"])
@pytest.mark.parametrize("is_down", [True, False])
def test_a_later_call_does_not_win_over_an_unsent_job(queue, server, block, key, is_down):
    with killed_before_the_push():
        first = put(queue, "A", **{key: "k"})
    with down(server) if is_down else nullcontext(), block():
        assert put(queue, "A" if key == "id" else "B", **{key: "k"}) == first
        with pytest.raises(DuplicateJobError):
            put(queue, "C", id=first[0])
    assert ready(queue) == []
    queue.reclaim()
    assert (ready(queue), unsent()) == (["A"], 0)


@anywhere
@pytest.mark.parametrize("kind", ["until_started", "until_finished"])
def test_unique_jobs_are_merged_after_an_outage(tasks, server, block, kind, clock):
    queue, task = tasks.queue, tasks.work.using(partition_key="a", unique=kind)
    stored = task.enqueue("old")
    with down(server):
        with block():
            again, new = task.enqueue("old"), task.using(expires=10).enqueue("new")
        with block():
            assert task.enqueue("new") == new  # This removes the expiry.
    queue.reclaim()
    assert (queue.find(again).id, queue.find(new).id) == (stored, new)
    clock.advance(60)
    run_jobs(queue)
    assert tasks.ran == ["old", "new"]


def test_an_isolated_queue_saves_nothing(tasks):
    with isolate_queues(), transaction.atomic():
        tasks.batch("ok")
        put(tasks.queue, ["ok"])
        assert (records(), tasks.queue.depth().ready) == (0, 2)


@once
def test_jobs_wait_for_a_replica_that_is_required(configure, server, own_redis):
    queue = configure(MIN_REPLICAS=1, URL=f"{server.url()}?socket_timeout=5")
    with transaction.atomic():
        put(queue, "A")  # Redis has it, but no replica has confirmed that.
    put(queue, "B")
    assert unsent() == 2
    with server.client() as client:
        client.config_set("repl-diskless-sync-delay", 0)
    own_redis({"replicaof": f"127.0.0.1 {server.port}"})
    until(lambda: not (queue.reclaim() or unsent()), "the replica")
    assert ready(queue) == ["A", "B"]


@once
@pytest.mark.parametrize("where", ["atomic", "outside", "other queue"])
@pytest.mark.parametrize("script", ["bulk_commit", "bulk_store"])
def test_redis_fails_in_the_middle_of_a_large_push(tasks, settings, where, script):
    queue, block = tasks.queue, transaction.atomic() if where == "atomic" else nullcontext()
    if where == "other queue":
        queues = settings.VTRR["QUEUES"]
        settings.VTRR = {
            "QUEUES": queues | {"plain": queues["unsent"] | {"RELIABLE_ENQUEUE": False}}
        }
        queue, block = get_queue("plain"), tasks.queue.batch(partition_key="a")
    commands, has_failed = queue.engine.commands, []
    run = commands.run

    def fail_from_then_on(name, *args):
        if name == script or has_failed:
            has_failed.append(name)
            raise StoreUnavailable
        return run(name, *args)

    with mock.patch.object(commands, "run", fail_from_then_on), block:
        put(queue, range(1200))
    queue.source.sender.send_all()
    first = queue.lease(100)
    assert all(map(queue.ack, first))
    with mock.patch("vtrr_django.engines.redis.bulk._ABANDONED_SECONDS", -1):
        queue.reclaim()  # This finishes or drops what the first push has staged.
    rest = queue.lease(1000) + queue.lease(1000)
    assert [job.args[0] for job in first + rest] == list(range(1200))
    assert (queue.depth().ready, unsent()) == (0, 0)
