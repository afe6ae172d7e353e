"""Erasing a tenant. ``test_erase_everything.py`` checks that no table or key is forgotten."""

import json
import threading
from uuid import uuid4

import pytest
from django.db import connection, transaction

from tests.contract.jobs import ack_all, drain, end, kill, put, take
from tests.contract.stores import SQL_STORES, one_sql_store
from tests.errors import invalid
from tests.races.threads import Background
from vtrr_django import StoreUnavailable, get_queue
from vtrr_django.domain.job.erasure import Erasure
from vtrr_django.models import FailedAttempt, JobResult, QueueSample

pytestmark = one_sql_store


@pytest.fixture
def small_chunks(monkeypatch):
    for module in ("db.deleting", "engines.shared.erase", "queues.erase", "queues.stats.erase"):
        monkeypatch.setattr(f"vtrr_django.{module}.CHUNK_SIZE", 2)
    monkeypatch.setattr("vtrr_django.db.deleting.SCAN_SIZE", 3)
    monkeypatch.setattr("vtrr_django.engines.redis.outbox.ARCHIVE_CHUNK", 2)


def fill(queue, *keys, n=1):
    """Give each tenant ``n`` completed, failed, ready and scheduled jobs, and pause it."""
    put(queue.engine, *keys * n)
    for job in take(queue.engine, len(keys) * n):
        assert end(queue.engine, job, result="1")
    kill(queue.engine, *keys * n)
    put(queue.engine, *keys * n)
    put(queue.engine, *keys * n, delay=3600)
    for key in keys:
        queue.pause(key)


def after_history(monkeypatch, queue, event):
    """Call ``event`` after failed jobs are deleted, and before the partition would be."""
    erase = queue.engine.erase

    def erase_with_event(key):
        for counts in erase(key):
            yield counts
            if counts.get("failed"):
                event()

    monkeypatch.setattr(queue.engine, "erase", erase_with_event)


def erased(n):
    return Erasure(done=True, waiting=2 * n, completed=n, failed=n, results=n)


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize("key", [None, "", True, ["acme"]])
def test_a_tenant_is_required(make_queue, key):
    queue = make_queue()
    put(queue.engine, "", "acme")
    with invalid("partition_key"):
        queue.erase(key)
    assert [(one.ready, one.paused) for one in queue.partitions()] == [(1, False)] * 2


@pytest.mark.stores("sqlite")
@pytest.mark.parametrize("key", [0, uuid4()], ids=["int", "uuid"])
def test_keys_may_be_integers_and_uuids(make_queue, key):
    queue = make_queue()
    fill(queue, str(key))
    assert queue.erase(key) == erased(1)


@pytest.mark.extended
@pytest.mark.stores("sqlite", "mariadb", "redis", slow=["postgres"])
def test_similar_keys_and_other_queues_are_kept(store, make_queue, small_chunks):
    keys = ["a_b", "A_B", "a_b ", "a_", "a_bc", "axb"]
    other = make_queue()
    fill(other, "a_b")
    other.archive()
    queue = make_queue()
    fill(queue, *keys, n=3)
    queue.pause()

    for key in keys:
        assert queue.erase(key) == erased(3), key
    assert queue.erase("a_b") == erased(0)

    assert queue.depth().paused
    assert [len(rows) for rows in store.history(other.name).values()] == [1, 1]
    assert len(store.live(other.name)) == 2
    assert JobResult.objects.using(store.history_alias).get().queue == other.name


@pytest.mark.stores("sqlite")
def test_consecutive_rows_take_several_batches(make_queue, small_chunks):
    queue = make_queue()
    fill(queue, "acme", n=5)
    assert queue.erase("acme") == erased(5)


def test_running_jobs_keep_the_tenant_paused_until_a_repeat(store, make_queue):
    queue = make_queue()
    ids = put(queue.engine, *["acme"] * 3)
    completes, retries, fails = queue.lease(3)

    assert queue.erase("acme") == Erasure(done=False, running=tuple(sorted(ids)))
    put(queue.engine, "acme")
    assert all([queue.ack(completes), queue.retry(retries), queue.fail(fails, "broken")])
    assert queue.lease(3) == []

    assert queue.erase("acme") == Erasure(done=True, waiting=2, completed=1, failed=1)
    assert put(queue.engine, "acme") == [job.id for job in queue.lease(3)]


def test_a_job_that_finishes_during_the_erasure_is_not_missed(store, make_queue, monkeypatch):
    queue = make_queue()
    put(queue.engine, "acme", "acme")
    failed, running = queue.lease(2)
    queue.fail(failed, "broken")
    after_history(monkeypatch, queue, lambda: queue.ack(running))

    assert queue.erase("acme") == Erasure(done=True, completed=1, failed=1)


def test_a_job_that_arrives_during_the_erasure_is_not_missed(store, make_queue, monkeypatch):
    queue = make_queue()
    kill(queue.engine, "acme")
    after_history(monkeypatch, queue, lambda: put(queue.engine, "acme"))

    assert queue.erase("acme") == Erasure(done=True, waiting=1, failed=1)


def test_an_expired_lease_is_not_running(store, make_queue):
    queue = make_queue()
    put(queue.engine, "acme")
    [job] = queue.lease(1, "dead")
    store.lapse(queue.name, "dead")

    assert queue.erase("acme") == Erasure(done=True, waiting=1)
    assert not queue.ack(job)


def test_each_call_with_a_timeout_makes_progress(store, make_queue, small_chunks):
    queue = make_queue()
    fill(queue, "acme", n=3)
    queue.resume("acme")
    with invalid("timeout"):
        queue.erase("acme", timeout=-1)

    calls = [queue.erase("acme", timeout=0)]
    assert calls == [Erasure(done=False, waiting=2)]
    assert queue.lease(1) == []
    while not calls[-1].done:
        calls.append(queue.erase("acme", timeout=0))
        assert len(calls) < 30

    names = ("waiting", "completed", "failed", "results")
    assert [sum(getattr(call, name) for call in calls) for name in names] == [6, 3, 3, 3]


@pytest.mark.stores("sqlite")
def test_an_outage_reports_the_progress(make_queue, monkeypatch):
    def fail(key):
        raise StoreUnavailable("simulated outage")

    queue = make_queue()
    fill(queue, "acme")
    with monkeypatch.context() as patch, pytest.raises(StoreUnavailable) as caught:
        patch.setattr(queue.engine, "erase", fail)
        queue.erase("acme")

    assert caught.value.done == 2
    assert queue.erase("acme") == Erasure(done=True, completed=1, failed=1, results=1)


@pytest.mark.stores("sqlite")
def test_sqlite_is_left_unlocked_between_batches(make_queue, monkeypatch, small_chunks):
    queue, pauses = make_queue(), []
    put(queue.engine, *["acme"] * 6)
    monkeypatch.setattr("vtrr_django.queues.erase.time.sleep", pauses.append)
    queue.erase("acme")
    assert len(pauses) == 3
    assert all(pauses)


@pytest.mark.stores(*SQL_STORES, "redis")
def test_new_tenants_do_not_overtake_after_the_last_served_is_erased(store, make_queue):
    queue = make_queue()
    put(queue.engine, *["acme"] * 21)
    ack_all(queue.engine, take(queue.engine, 20))
    put(queue.engine, *["waiting"] * 4)

    assert queue.erase("acme").done
    put(queue.engine, *["new"] * 4)

    assert {one.partition_key for one in queue.partitions()} == {"new", "waiting"}
    assert {job.partition_key for job in drain(queue.engine)[:2]} == {"new", "waiting"}
    queue.prune()
    assert store.remembered(queue.name) == set()


def test_only_the_attempts_of_existing_jobs_are_kept(store, make_queue):
    queue = make_queue(COMPLETED_RETENTION=0)
    put(queue.engine, "acme", *["globex"] * 3)
    for job in queue.lease(4):
        queue.retry(job, reason="private")
    acme, with_result, failed, running = sorted(queue.lease(4), key=lambda job: job.partition_key)
    queue.ack(acme)  # It leaves no row that links its attempt to the tenant.
    end(queue.engine, with_result, result="1")
    queue.fail(failed, "broken")

    queue.erase("acme")

    kept = FailedAttempt.objects.using(store.history_alias).values_list("job_id", flat=True)
    assert set(kept) == {with_result.id, failed.id, running.id}


@pytest.mark.stores("redis")
def test_the_attempts_of_a_job_in_the_outbox_are_kept(make_queue, monkeypatch):
    queue = make_queue()
    kill(queue.engine, "acme")
    put(queue.engine, "globex")
    queue.retry(queue.lease(1)[0])
    [running] = queue.lease(1)
    after_history(monkeypatch, queue, lambda: queue.ack(running))

    queue.erase("acme")

    assert len(queue.figures.attempts(running.id)) == 1


@pytest.mark.stores("sqlite")
def test_samples_keep_the_other_tenants(make_queue):
    queue = make_queue()
    put(queue.engine, 'zürich "1"', "zürich")
    queue.measure()
    queue.erase('zürich "1"')
    assert json.loads(QueueSample.objects.earliest("at").waiting) == {"zürich": 1}


def test_a_transaction_is_refused(store, make_queue):
    queue = make_queue()
    put(queue.engine, "acme")
    with transaction.atomic(using=store.history_alias):
        with pytest.raises(transaction.TransactionManagementError, match="on_commit"):
            queue.erase("acme")
        assert [(one.ready, one.paused) for one in queue.partitions()] == [(1, False)]


@pytest.mark.django_db
def test_the_transaction_of_a_test_case_is_allowed(settings):
    settings.VTRR = {"QUEUES": {"erasable": {}}}
    queue = get_queue("erasable")
    fill(queue, "acme")
    with transaction.atomic(), pytest.raises(transaction.TransactionManagementError):
        queue.erase("acme")
    assert queue.erase("acme") == erased(1)


@pytest.mark.stores("sqlite")
def test_a_job_can_erase_any_tenant_but_its_own(store, make_queue):
    queue = make_queue()
    erase = queue.task(lambda self: queue.erase("acme").done)
    erase.enqueue(partition_key="acme")
    queue.worker(burst=True).run()
    [failed] = store.history(queue.name)["failed"]
    assert failed["error_class"].endswith("ValidationError")
    assert queue.partitions() == []

    erase.enqueue(partition_key="system")
    queue.worker(burst=True).run()
    assert store.history(queue.name)["failed"] == []


@pytest.mark.stores("redis")
def test_a_msg_id_that_another_tenant_now_uses_is_kept(make_queue):
    queue = make_queue(COMPLETED_RETENTION=0)
    put(queue.engine, "acme", msg_id="shared")
    end(queue.engine, take(queue.engine)[0], result="1")
    ids = put(queue.engine, "globex", msg_id="shared")

    assert queue.erase("acme") == Erasure(done=True, results=1)
    assert put(queue.engine, "globex", msg_id="shared") == ids


@pytest.mark.stores("redis")
def test_due_entries_of_older_workers_are_deleted(make_queue):
    queue = make_queue()
    commands = queue.engine.commands
    for key in ("acme", "acme2"):
        commands.call("ZADD", commands.keys["due"], 0, f"{key}\0c8{2**60:016x}id")
        commands.call("ZADD", commands.keys["due_groups"], 2**40, f"{key}\0c8")
    put(queue.engine, "globex", delay=3600)

    queue.erase("acme")

    for name in ("due", "due_groups"):
        members = commands.call("ZRANGE", commands.keys[name], 0, -1)
        assert {member.partition(b"\0")[0] for member in members} == {b"acme2", b"globex"}


@pytest.mark.stores("redis")
def test_rows_that_another_process_is_archiving_are_deleted(store, make_queue):
    """The other process has read the job from the outbox, and commits after its entry is gone."""
    queue = make_queue()
    put(queue.engine, "acme")
    queue.ack(queue.lease(1)[0])
    engine, copied, erasing = queue.engine, threading.Event(), threading.Event()

    def copy(cursor):
        engine._outbox._copy(cursor)
        engine.commands.call("DEL", engine.commands.keys["outbox_completed"])
        copied.set()
        assert erasing.wait(10)

    def commit_when_awaited(execute, sql, *args):
        if sql.startswith("BEGIN"):
            erasing.set()
        return execute(sql, *args)

    with connection.execute_wrapper(commit_when_awaited):
        archived = Background(lambda: engine.store.transact(copy))
        assert copied.wait(10)
        assert queue.erase("acme") == Erasure(done=True, completed=1)
        archived.result()
