"""Every way in which Redis loses data is noticed, and nothing else causes a rebuild."""

import logging
from itertools import product
from unittest import mock

import pytest

from tests.queues.unsent.helpers import (
    drain,
    evict,
    flush,
    killed_before_the_push,
    once,
    output,
    put,
    ready,
    records,
    recover,
    recover_by_leasing,
    restores,
    snapshot,
)
from tests.races.threads import together
from tests.races.waiting import until
from tests.relay import Relay
from vtrr_django import signals
from vtrr_django.engines.redis.keys import KEYS
from vtrr_django.models import CompletedJob, FailedJob
from vtrr_django.queues.enqueuing.unsent.sending import Sender


@pytest.fixture
def server(forgetful):
    return forgetful


def crash(server):
    server.kill()
    server.start()


@once
@pytest.mark.parametrize("lose", [flush, crash])
@pytest.mark.parametrize("notice", ["vtrr_reclaim", "lease"])
def test_all_jobs_return_in_order(queue, server, lose, notice, clock, caplog, listen):
    put(queue, "AB")
    queue.reclaim()
    put(queue, "CD")  # Maintenance has not seen these.
    enqueued = listen(signals.job_enqueued, queue)
    lose(server)
    if notice == "lease":
        recover_by_leasing(queue, clock)
    else:
        output(notice)
    labels = [job.args[0] for job in queue.lease(10) if queue.ack(job)]
    queue.reclaim()
    assert labels + drain(queue) == list("ABCD")
    [record] = [one for one in caplog.records if one.levelno >= logging.WARNING]
    assert (record.name, record.levelname) == ("vtrr_django.queue", "WARNING")
    assert record.message == "Redis lost data of queue unsent. Restored 4 jobs from the database."
    enqueued.assert_not_called()


def test_a_loss_before_the_first_maintenance(queue, server):
    put(queue, "AB")
    flush(server)
    put(queue, "C")
    queue.reclaim()
    assert sorted(drain(queue)) == list("ABC")


def test_several_processes_log_one_restore(queue, server, caplog):
    for key in "abc":
        put(queue, range(200), partition_key=key)
    queue.reclaim()
    flush(server)
    together(*(Sender(queue).send_all for _ in range(3)))
    queue.reclaim()
    assert (restores(caplog), queue.depth().ready) == ([600], 600)


def test_a_second_loss_during_a_rebuild(queue, server, monkeypatch):
    monkeypatch.setattr("vtrr_django.queues.enqueuing.unsent.sending.CHUNK_JOBS", 2)
    put(queue, "ABCDEF")
    queue.reclaim()
    flush(server)
    Sender(queue).send(0)
    assert ready(queue) == ["A", "B"]
    flush(server)
    queue.reclaim()
    assert drain(queue) == list("ABCDEF")


@once
@pytest.mark.parametrize("can_info", [True, False])
def test_an_old_snapshot(configure, server, own_redis, clock, caplog, can_info):
    if not can_info:
        server = own_redis(acl="user default on nopass ~* &* +@all -info")
    queue = configure(URL=server.url())
    put(queue, "AB")
    queue.reclaim()
    restart = snapshot(server)
    assert queue.ack(*queue.lease())
    queue.archive()
    put(queue, "C")
    restart()
    recover(queue, clock)
    assert (drain(queue), restores(caplog)) == (["B", "C"], [2])


def test_a_snapshot_that_only_lacks_the_newest_jobs_gets_only_those(queue, server, caplog):
    put(queue, "A")
    queue.reclaim()
    restart = snapshot(server)
    put(queue, "B")
    restart()
    queue.reclaim()
    assert (drain(queue), restores(caplog)) == (["A", "B"], [1])


@once
@pytest.mark.parametrize("lags", [True, False])
def test_a_failover(configure, server, own_redis, clock, caplog, lags):
    replica = own_redis()
    with (
        Relay("127.0.0.1", server.port) as address,
        server.client() as master,
        replica.client() as promoted,
    ):
        master.config_set("repl-diskless-sync-delay", 0)
        promoted.replicaof("127.0.0.1", server.port)
        queue = configure(URL=f"redis://127.0.0.1:{address.port}")

        def promote():
            master.set("last", "")
            until(lambda: promoted.exists("last"), "the replica")
            promoted.replicaof("NO", "ONE")

        _, cancelled, _ = put(queue, "ABC")
        queue.reclaim()
        if lags:
            promote()
        assert queue.ack(*queue.lease())
        queue.cancel(cancelled)
        put(queue, "D")
        queue.archive()
        if not lags:
            promote()
        address._target = ("127.0.0.1", replica.port)
        address.cut()
        recover(queue, clock)
        assert (drain(queue), restores(caplog)) == (["C", "D"], [2] if lags else [])


@once
def test_a_restart_that_lost_nothing_keeps_retries(configure, disposable_redis, clock, caplog):
    queue = configure(URL=disposable_redis.url())
    put(queue, "A")
    assert queue.retry(*queue.lease(), 600)
    queue.reclaim()
    disposable_redis.stop()
    disposable_redis.start()
    recover(queue, clock)
    assert queue.lease() == []
    clock.advance(600)
    [job] = queue.lease()
    assert (job.delivery_count, restores(caplog)) == (1, [])


@once
def test_jobs_that_were_enqueued_during_a_restart_are_no_loss(
    configure, disposable_redis, clock, caplog
):
    queue = configure(URL=disposable_redis.url())
    put(queue, "A")
    queue.reclaim()
    disposable_redis.stop()
    put(queue, "B")
    disposable_redis.start()
    recover(queue, clock)
    assert (drain(queue), restores(caplog)) == (["A", "B"], [])


@once
def test_clearing_other_keys_or_the_scripts_rebuilds_nothing(queue, server, caplog):
    put(queue, "AB")
    assert queue.ack(*queue.lease())
    queue.reclaim()
    with server.client() as client, server.client() as other:
        client.script_flush()
        other.select(1)
        other.flushdb()
    assert drain(queue) == ["B"]
    queue.prune()  # An empty queue has few keys left.
    queue.purge()
    queue.reclaim()
    put(queue, "C")
    assert (drain(queue), restores(caplog)) == (["C"], [])


BULK = [f"bulk {number}" for number in range(300)]


def fill(queue, bulk):
    """Use as many keys as possible. Return a running job, and the labels of the waiting ones."""
    put(queue, ["running", "retried", "failed", "completed"], partition_key="early")
    running, retried, failed, completed = queue.lease(4)
    assert queue.retry(retried, 100)
    queue.set_partition("a", share=2, limit=500, rate="100000/s")
    queue.pause("paused")
    put(queue, ["paused"], partition_key="paused")
    put(queue, ["delayed"], delay=100)
    put(queue, ["named"], msg_id="m")
    put(queue, ["first", "second"], lock="x", ordered=True, partition_key="b")
    put(queue, bulk, partition_key="c")
    with killed_before_the_push():
        cancelled = put(queue, ["cancelled"])
    queue.cancel(cancelled)
    queue.reclaim()
    assert queue.fail(failed, "broken")
    assert queue.ack(completed)
    return running, ["retried", "delayed", "named", "first", "second", *bulk]


EVICTED = (
    *("queue", "current_virtual_time", "partition_virtual_time", "task", "meta", "inflight"),
    *("inflight_task", "lease", "line", "backlog", "waiting", "scheduled", "due", "due_groups"),
    *("held", "partition", "round", "settings", "limits", "details", "lease_info"),
    *("state", "msg_id", "finished", "outbox_completed", "outbox_failed"),
    *("outbox_results", "addresses", "receipts", "ended", "fences", "owner"),
)
RECREATED = (
    *("queue", "task", "meta", "line", "waiting", "scheduled", "due", "due_groups", "partition"),
    *("details", "state", "msg_id", "receipts"),
)


@once
def test_the_list_of_keys_is_complete(queue, server):
    fill(queue, BULK)
    with server.client() as client:
        assert {key for key in KEYS if client.exists(f"vtrr:unsent:{key}")} == {*EVICTED}


@once
@pytest.mark.parametrize(
    ("key", "is_recreated"), [*product(EVICTED, [False]), *product(RECREATED, [True])]
)
def test_each_key_can_be_evicted(queue, server, clock, key, is_recreated):
    running, expected = fill(queue, BULK if key == "backlog" else BULK[:3])
    evict(server, key)
    if is_recreated:
        put(queue, ["new"], msg_id="n")
        put(queue, ["new and delayed"], delay=10, partition_key="d")
        expected += ["new", "new and delayed"]
    queue.reclaim()
    assert queue.renew(running)
    ran = []
    for _ in range(2):
        clock.advance(200)
        while jobs := queue.lease(1000):
            ran += [job.args[0] for job in jobs if queue.ack(job)]
        queue.reclaim()
    assert queue.ack(running)
    queue.archive()
    # These two had not been archived, so they may run again.
    assert sorted(one for one in ran if one not in ("failed", "completed")) == sorted(expected)
    assert ran.index("first") < ran.index("second")
    assert CompletedJob.objects.count() + FailedJob.objects.count() == len(expected) + 3
    queue.resume("paused")
    assert (drain(queue), records()) == (["paused"], 0)


@once
def test_restored_jobs_leave_room_in_redis(queue, server, caplog):
    put(queue, range(200), partition_key="flood")
    put(queue, "A", partition_key="z")
    queue.reclaim()
    flush(server)
    with mock.patch.object(queue.engine, "memory_use", return_value=0.85):
        queue.reclaim()
    assert (len(ready(queue, "flood")), ready(queue, "z")) == (50, ["A"])
    queue.reclaim()
    assert (ready(queue, "flood"), len(restores(caplog))) == (list(range(200)), 1)


@once
@pytest.mark.parametrize("policy", ["allkeys-random", "noeviction"])
def test_a_loss_while_a_cache_fills_redis(queue, server, policy):
    put(queue, range(20))
    queue.pause("paused")
    queue.reclaim()
    evict(server, "meta")
    with server.client() as client:
        client.set("cache", "x" * 2_000_000)
        client.config_set("maxmemory-policy", policy)
        client.config_set("maxmemory", 500_000)
        put(queue, [20])
        output("vtrr_reclaim")
        client.delete("cache")
        client.config_set("maxmemory", 0)
    queue.reclaim()
    assert (drain(queue), queue.partitions()[0].paused) == (list(range(21)), True)
