"""Data that a store cannot hold affects only its own job."""

import sqlite3
from contextlib import nullcontext

import pytest
from django.db import connections, transaction

from tests.contract.jobs import outcome
from tests.errors import invalid
from vtrr_django import Discard
from vtrr_django.db import limits
from vtrr_django.domain.job import OutcomeKind
from vtrr_django.execution.hooks import NoHooks
from vtrr_django.execution.leases import LeaseTracker
from vtrr_django.execution.run import Runner
from vtrr_django.execution.summary import summarize
from vtrr_django.models import QueueTotals

MIB = 1024 * 1024
GENEROUS = {"MAX_PAYLOAD_BYTES": 2**30, "MAX_RESULT_BYTES": 2**30}

pytestmark = [pytest.mark.extended, pytest.mark.stores("mariadb"), pytest.mark.disrupts_store]


@pytest.fixture
def limit(store, request):
    """The most bytes that the store accepts. Only MariaDB has its usual limit."""
    if store.name == "mariadb":
        with connections["mariadb"].cursor() as cursor:
            cursor.execute("SELECT @@max_allowed_packet")
            [size] = cursor.fetchone()
        yield size
    elif store.name == "redis":
        request.getfixturevalue("disposable_redis").client().config_set("proto-max-bulk-len", MIB)
        yield MIB
    else:
        connections["default"].ensure_connection()
        connection = connections["default"].connection
        before = connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, MIB)
        yield MIB
        connection.setlimit(sqlite3.SQLITE_LIMIT_LENGTH, before)


@pytest.fixture
def lower_limit(monkeypatch):
    """A function that makes MariaDB seem to accept 1 MiB, because writing 16 takes seconds."""
    return lambda: monkeypatch.setattr(limits, "packet_limit", lambda connection: MIB)


@pytest.fixture
def queue(limit, make_queue):
    return make_queue(**GENEROUS)


def produce(self, size=1, padding="", fail=False):
    if fail:
        raise Discard("x" * 40_000)
    return "x" * size


def run_prefetch(queue):
    """Run the ready jobs, and save their outcomes with one call, as a worker does."""
    tracker = LeaseTracker(queue.source, "worker", NoHooks())
    leases = tracker.finish_and_lease([], *[1] * 100)
    for lease in leases:
        Runner().run(lease)
    tracker.finish_and_lease(leases, 1)
    assert not tracker.has_pending
    return summarize([tracker])


SETTING = {"mariadb": "max_allowed_packet", "redis": "proto-max-bulk-len", "sqlite": "too big"}


@pytest.mark.stores("mariadb", "redis", "sqlite")
def test_a_large_result_fails_only_its_job(store, queue, limit):
    task = queue.task(store_result=True)(produce)
    sizes = {"a": 1, "b": limit + 1, "c": 1}
    ids = [task.enqueue(size, partition_key=key) for key, size in sizes.items()]
    summary = run_prefetch(queue)
    assert (summary.succeeded, summary.failed, summary.lost) == (2, 1, 0)
    assert [queue.find(job_id).status for job_id in ids] == ["completed", "failed", "completed"]
    assert SETTING[store.name] in queue.find(ids[1]).reason


def test_a_payload_and_a_result_that_only_fit_separately(queue, lower_limit):
    lower_limit()
    size = MIB * 2 // 3
    job_id = queue.task(store_result=True)(produce).enqueue(size, "y" * size, partition_key="a")
    assert run_prefetch(queue).failed == 1
    assert queue.requeue() == [job_id]
    assert len(queue.lease()[0].args[1]) == size


@pytest.mark.stores("postgres")
def test_text_that_postgresql_rejects_does_not_lose_the_failure(make_queue):
    queue = make_queue()
    [job_id] = queue.put_all([{"task": "t"}])
    tracker = LeaseTracker(queue.source, "worker", NoHooks())
    [lease] = tracker.finish_and_lease([], 1)
    lease.outcome = outcome(OutcomeKind.FAIL, lease.job, reason="Invalid row", traceback="\0")
    tracker.finish_and_lease([lease], 0)
    assert queue.find(job_id).reason == "Invalid row"


def test_an_atomic_task_is_rolled_back(queue, limit):
    rows = QueueTotals.objects.using("mariadb").filter(queue="written")

    @queue.task(atomic=True, store_result=True)
    def write(self):
        rows.create(queue="written")
        return "x" * limit

    job_id = write.enqueue(partition_key="a")
    assert run_prefetch(queue).failed == 1
    assert "max_allowed_packet" in queue.find(job_id).reason
    assert not rows.exists()


@pytest.mark.stores("mariadb", "redis", "sqlite")
@pytest.mark.parametrize("bulk", [False, True])
def test_a_large_payload_is_invalid(store, queue, limit, bulk):
    small = [{"task": "t"}] * (200 if bulk else 0)
    with nullcontext() if store.name == "redis" else transaction.atomic(store.history_alias):
        with invalid("job") as caught:
            queue.put_all([*small, {"task": "t", "args": ["x" * limit]}])
        ids = queue.put_all([{"task": "t"}])  # The connection and its transaction still work.
    assert SETTING[store.name] in str(caught.value)
    assert list(store.live(queue.name)) == ids
    if store.name == "redis":
        assert not queue.engine.commands.call("HLEN", queue.engine.commands.keys["staged"])


@pytest.mark.parametrize(("text", "size"), [("'", 2), ("\N{GRINNING FACE}", 4)])
def test_the_limit_counts_encoded_and_escaped_bytes(queue, limit, text, size):
    with invalid("job"):
        queue.put_all([{"task": "t", "args": [text * (limit // size)]}])


@pytest.mark.slow
def test_the_largest_payload_survives_a_failure(queue, limit):
    task = queue.task(produce)
    with invalid("job"):
        task.enqueue(padding="y" * (limit - 2000), partition_key="a")
    job_id = task.enqueue(padding="y" * (limit - 20_000), fail=True, partition_key="a")
    assert run_prefetch(queue).failed == 1
    assert queue.find(job_id).reason.startswith("xxx")
    assert queue.requeue() == [job_id]


def test_a_lower_limit_splits_batches_and_does_not_block_reclaim(store, make_queue, lower_limit):
    queue = make_queue(**GENEROUS, MAX_TIMEOUTS=1)
    [large] = queue.put_all([{"task": "t", "args": ["x" * 2 * MIB]}])
    queue.lease()
    store.advance(queue.name, 3600)
    lower_limit()
    assert queue.reclaim() == 1
    assert (queue.find(large).status, queue.requeue()) == ("failed", [])
    task = queue.task(store_result=True)(produce)
    task.queue(partition_key="a", tasks=[{"args": [1, "y" * (MIB // 4)]}] * 6)
    assert run_prefetch(queue).succeeded == 6


@pytest.mark.stores("redis")
@pytest.mark.service("mariadb")
@pytest.mark.django_db(transaction=True, databases=["default", "mariadb"])
def test_a_large_outbox_entry_does_not_block_the_history(make_queue, lower_limit):
    lower_limit()
    queue = make_queue(**GENEROUS, DATABASE="mariadb")
    task = queue.task(store_result=True)(produce)
    calls = [[MIB], [1, "y" * MIB], [1, "y" * MIB, True], [1]]
    ids = task.queue(partition_key="a", tasks=[{"args": args} for args in calls])
    run_prefetch(queue)
    assert queue.archive() == 4
    result, completed, failed, small = map(queue.find, ids)
    assert (result.status, failed.status) == ("failed", "failed")
    assert "max_allowed_packet" in result.reason
    assert (completed.result, small.result) == ("x", "x")
    assert queue.requeue() == [result.id]  # The other one has no arguments to run with.
    assert queue.discard([failed.id]) == [failed.id]
