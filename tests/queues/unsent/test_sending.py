"""Maintenance sends the jobs that are left, in order, fairly, and without filling Redis."""

from unittest import mock

import pytest
from django.core.management import call_command
from django.db import transaction

from tests.queues.batches.helpers import Tasks
from tests.queues.unsent.helpers import (
    concurrent,
    down,
    killed_before_the_push,
    once,
    put,
    ready,
    records,
    unsent,
)
from tests.races.threads import Background, Halt, together
from vtrr_django import QuotaExceeded, StoreUnavailable, signals
from vtrr_django.engines.shared.records import JobRecords
from vtrr_django.execution.maintenance import create_steps
from vtrr_django.queues.enqueuing.unsent.sending import CHUNK_JOBS, FEW_JOBS, Sender
from vtrr_django.queues.limits.availability import NO_ROOM
from vtrr_django.testing import run_jobs


def chunks_of(receiver):
    return [call.kwargs["partition_keys"] for call in receiver.call_args_list]


@once
def test_a_flood_does_not_hold_back_other_tenants(queue, server, listen):
    with down(server):
        put(queue, range(4 * CHUNK_JOBS), partition_key="flood")
        queue.put_all([{"task": "work"}])
        for key in "az":
            put(queue, "A", partition_key=key)
    enqueued = listen(signals.job_enqueued, queue)
    call_command("vtrr_reclaim", verbosity=0)
    first, second, *rest = chunks_of(enqueued)
    assert {*first, *second} == {"", "a", "flood", "z"}
    assert max(map(len, (first, second, *rest))) == CHUNK_JOBS
    assert (ready(queue, "flood"), unsent()) == (list(range(1000)), 0)


@once
def test_large_jobs_get_small_chunks(queue, server, listen):
    with down(server):
        put(queue, ["x" * 200_000] * 6)
    enqueued = listen(signals.job_enqueued, queue)
    queue.reclaim()
    assert list(map(len, chunks_of(enqueued))) == [2, 2, 2]


def test_racing_senders_keep_the_order_and_send_each_job_once(queue, server, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.enqueuing.unsent.sending.CHUNK_JOBS", 40)
    with down(server):
        for key in "ab":
            put(queue, range(400), partition_key=key)
    together(*(Sender(queue).send_all for _ in range(3)))
    queue.reclaim()
    assert (ready(queue), ready(queue, "b"), unsent()) == (list(range(400)),) * 2 + (0,)


def test_a_process_pushes_only_the_jobs_that_maintenance_has_not_sent(queue, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.enqueuing.unsent.sending.CHUNK_BYTES", 1)
    with transaction.atomic():
        transaction.on_commit(lambda: Sender(queue).send(0, grace=0))
        put(queue, "AB")
    assert (ready(queue), unsent()) == (["A", "B"], 0)


def test_workers_leave_a_new_job_to_its_own_process(queue, server, clock):
    step = create_steps(queue.source)["send"]
    with killed_before_the_push():
        put(queue, "A")
    with down(server):
        put(queue, "B", partition_key="b")
        with pytest.raises(StoreUnavailable):
            step.run()
    step.run()
    assert (ready(queue), ready(queue, "b")) == ([], ["B"])
    clock.advance(3)
    step.run()
    assert ready(queue) == ["A"]


def test_a_failure_in_the_middle_of_a_chunk_keeps_its_jobs(queue, server):
    with down(server):
        put(queue, "AB")
    with mock.patch.object(queue.engine, "enqueue", side_effect=StoreUnavailable):
        queue.reclaim()
    queue.reclaim()
    assert ready(queue) == ["A", "B"]


@pytest.mark.parametrize("is_on", [True, False])
def test_only_a_queue_with_the_setting_logs_that_it_cannot_send(configure, is_on, caplog):
    with mock.patch.object(JobRecords, "page", side_effect=StoreUnavailable):
        configure(RELIABLE_ENQUEUE=is_on).reclaim()
    assert ("Could not send the unsent jobs" in caplog.text) == is_on


def limit_memory(server, spare):
    with server.client() as client:
        client.config_set("maxmemory", client.info("memory")["used_memory"] + spare)


@once
def test_sending_leaves_room_in_redis(tasks, server):
    queue = tasks.queue
    with down(server):
        put(queue, ["x" * 5000] * 2000, partition_key="flood")
    limit_memory(server, 5_000_000)
    queue.reclaim()
    assert 0.75 < queue.engine.memory_use() < 0.9
    with server.client() as client:  # Redis frees its buffers, and may then be just below 80%.
        client.config_set("maxmemory", round(client.info("memory")["used_memory"] / 0.87))
    with killed_before_the_push():
        put(queue, range(2 * FEW_JOBS))
    queue.reclaim()
    assert ready(queue) == list(range(FEW_JOBS))
    count = 0
    while jobs := queue.lease(500):
        count += sum(map(queue.ack, jobs))
        queue.archive()
        queue.reclaim()
    assert (count, unsent()) == (2000 + 2 * FEW_JOBS, 0)


@once
def test_delayed_jobs_leave_room_for_other_tenants(queue, server):
    with down(server):
        put(queue, ["x" * 2000] * 4000, partition_key="flood", delay=3600)
    limit_memory(server, 6_000_000)
    queue.reclaim()
    with killed_before_the_push():
        put(queue, "A")
    queue.reclaim()
    assert (ready(queue), unsent() > 0) == (["A"], True)


@once
def test_a_redis_that_is_full_of_a_caches_keys_has_room(queue, server):
    with down(server):
        put(queue, "A")
    limit_memory(server, 3_000_000)
    with server.client() as client:
        client.config_set("maxmemory-policy", "volatile-lru")
        for number in range(1000):
            client.set(f"cache:{number}", "x" * 5000, ex=600)
    assert queue.engine.memory_use() > NO_ROOM
    put(queue, "B")
    assert ready(queue) == ["B"]
    queue.reclaim()
    assert ready(queue) == ["B", "A"]


def test_a_full_redis_gets_no_more_jobs_until_it_has_room(configure, server):
    queue = configure(PARTITION_BACKLOG=4)
    put(queue, "AB")
    limit_memory(server, -100_000)
    put(queue, "C")
    queue.source.sender.send_all()
    with mock.patch.object(queue.engine, "memory_use", return_value=1.0):
        put(queue, "D", msg_id="Redis can still be read")
    limit_memory(server, 10**9)
    with mock.patch.object(queue.engine, "memory_use", return_value=0.96):
        with pytest.raises(QuotaExceeded):
            put(queue, "E")
        put(queue, "F", partition_key="b")
        queue.reclaim()
    assert unsent() == 3
    queue.reclaim()
    assert (ready(queue), ready(queue, "b")) == (list("ABCD"), ["F"])


@concurrent
def test_nothing_waits_for_an_open_transaction(tasks, server):
    queue = tasks.queue

    def others():
        with transaction.atomic():
            put(queue, "B")
            put(queue, "C", lock="y")
        with killed_before_the_push():
            cancelled = put(queue, "X")
            put(queue, "DE")
            tasks.batch("F")
        assert queue.cancel(cancelled) == cancelled
        queue.reclaim()
        return ready(queue)

    with killed_before_the_push():
        put(queue, "12")
    with transaction.atomic():
        put(queue, "A", lock="x")
        tasks.batch("Z")
        assert Background(others).result() == list("BC12DEF")


@concurrent
def test_a_transaction_that_has_cancelled_a_job_delays_no_other(queue, server):
    with down(server):
        _, cancelled, _ = put(queue, "ABC")
        put(queue, "D", partition_key="b")
    queue.engine.verify()  # After a restart, the first check locks the queue's record.
    with transaction.atomic():
        queue.cancel(cancelled)
        Background(queue.reclaim).result()
        assert (ready(queue), ready(queue, "b")) == (["A", "C"], ["D"])
    queue.reclaim()
    assert ready(queue) == ["A", "C"]


@pytest.mark.parametrize("count", [1, 100])
@pytest.mark.parametrize("key", [None, "id"])
@pytest.mark.parametrize("fate", ["waiting", "finished", "cancelled"])
def test_a_late_push_repeats_nothing(configure, count, key, fate):
    tasks, halt = Tasks(queue := configure(COMPLETED_RETENTION=0)), Halt()
    items = [{"args": [label]} | ({key: f"k{label}"} if key else {}) for label in range(count)]

    def upload():
        with transaction.atomic():
            tasks.work.queue("a", items)

    with mock.patch.object(queue.engine, "enqueue", halt.before(queue.engine.enqueue)):
        frozen = Background(upload)
        halt.reached()
        if fate == "cancelled":
            assert queue.purge() == count
        queue.reclaim()
        if fate == "finished":
            run_jobs(queue)
            queue.archive()
        halt.go_on()
        frozen.result()
    run_jobs(queue)
    queue.archive()
    assert tasks.ran == ([] if fate == "cancelled" else list(range(count)))
    assert (queue.partitions(), records()) == ([], 0)
