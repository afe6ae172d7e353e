"""A bad row, a full Redis, a race or a missing privilege affects as little as possible."""

import uuid
from contextlib import nullcontext
from unittest import mock

import pytest
from django.db import DatabaseError, connection, transaction

from tests.queues.locks.helpers import run
from tests.queues.unsent.helpers import (
    concurrent,
    down,
    drain,
    flush,
    killed_after_the_push,
    killed_before_the_push,
    once,
    put,
    ready,
    records,
    recover,
    unsent,
)
from tests.races.threads import Background, Halt
from vtrr_django import StoreUnavailable
from vtrr_django.models import FailedJob, JobRecord
from vtrr_django.models.tables import COMPLETED, FAILED, KEY, RECORD
from vtrr_django.queues.locks import rows as lock_rows

ORDERED = {"lock": "x", "ordered": True}

postgres = pytest.mark.skipif(connection.vendor != "postgresql", reason="This needs PostgreSQL.")


@pytest.mark.parametrize(
    "damage",
    [
        {"details": "{"},
        {"details": "[1]"},
        {"details": '{"from_a_later_release": 1}'},
        {"details": '{"due_at": "soon"}'},
        {"payload": "{"},
    ],
)
@pytest.mark.parametrize("is_lost", [True, False])
def test_an_unreadable_row_fails_alone(queue, server, damage, is_lost):
    with nullcontext() if is_lost else down(server):
        ids = queue.put_all([{"task": "work", "partition_key": key} for key in "aabbcc"])
    if is_lost:
        queue.reclaim()
        flush(server)
    JobRecord.objects.filter(id=ids[2]).update(**damage)
    queue.reclaim()
    [failed] = FailedJob.objects.all()
    assert (failed.id, queue.depth().ready, unsent()) == (ids[2], 5, 0)
    assert queue.find(failed.id).status == "failed"


@once
def test_a_job_that_is_too_large_for_redis_fails_alone(configure, server):
    queue = configure(MAX_PAYLOAD_BYTES=2_000_000)
    with down(server):
        _, large, _ = put(queue, ["A", "x" * 1_100_000, "B"])
    with server.client() as client:
        client.config_set("proto-max-bulk-len", "1mb")
    queue.reclaim()
    assert (ready(queue), queue.find(large).status) == (["A", "B"], "failed")


@once
def test_a_volatile_policy_without_expiring_keys_frees_no_memory(queue, server):
    with down(server):
        for key in range(50):
            put(queue, ["x" * 20_000] * 10, partition_key=str(key))
    with server.client() as client:
        client.config_set("maxmemory", client.info("memory")["used_memory"] + 8_000_000)
        client.config_set("maxmemory-policy", "volatile-lru")
    queue.reclaim()
    queue.reclaim()
    assert 0.9 < queue.engine.memory_use() < 0.99
    assert unsent() > 0


@concurrent
def test_ending_a_locks_delays_while_its_jobs_are_sent(queue, server, clock):
    put(queue, "A", delay=10, **ORDERED)
    with down(server):
        put(queue, "BC", delay=10, **ORDERED)
    clock.advance(61)
    halt = Halt()
    with mock.patch.object(lock_rows, "delete", halt.before(lock_rows.delete)):
        worker = Background(lambda: queue.lease(10))
        halt.reached()
        queue.source.sender.send_all()
        halt.go_on()
        leased = worker.result()
    assert queue.purge() == 2
    assert queue.ack(*leased)
    put(queue, "D", **ORDERED)
    run(queue, "D")


def test_a_purge_frees_a_lock_whose_requests_were_never_handed_over(queue):
    with killed_after_the_push():
        put(queue, "AB", **ORDERED)
    queue.reclaim()
    assert queue.purge() == 2
    put(queue, "C", **ORDERED)
    run(queue, "C")


def execute(sql):
    with connection.cursor() as cursor:
        cursor.execute(sql)


@pytest.fixture
def role():
    """The name of the connection's role, which may only read the history."""
    name = f"tenant_{uuid.uuid4().hex[:8]}"
    execute(f"CREATE ROLE {name}; GRANT SELECT ON {COMPLETED}, {FAILED}, {KEY} TO {name}")
    execute(f"SET ROLE {name}")
    yield name
    execute(f"RESET ROLE; DROP OWNED BY {name}; DROP ROLE {name}")


@postgres
def test_the_error_names_the_grant_for_the_history(queue, role):
    execute(f"RESET ROLE; REVOKE ALL ON {KEY} FROM {role}; GRANT ALL ON {RECORD} TO {role}")
    execute(f"SET ROLE {role}")
    refused = pytest.raises((DatabaseError, StoreUnavailable), match=f"GRANT SELECT ON .*{KEY}")
    with refused, transaction.atomic():
        put(queue, "A", id="k")


@postgres
@pytest.mark.parametrize("block", [transaction.atomic, nullcontext])
@pytest.mark.parametrize("options", [{}, {"id": "k"}, {"unique": "until_started"}])
def test_the_error_names_the_grant_that_is_enough(queue, server, role, block, options):
    refused = pytest.raises((DatabaseError, StoreUnavailable), match=f"GRANT .* ON {RECORD}")
    with refused as raised, block():
        put(queue, "A", **options)
    grant = str(raised.value).partition("Run: ")[2].replace("<the current role>", role)
    execute(f"RESET ROLE; {grant}; SET ROLE {role}")
    with block():
        put(queue, "A", **options)
    with down(server), block():
        put(queue, "B")
    execute("RESET ROLE")
    assert ready(queue) == ["A"]
    queue.reclaim()
    assert drain(queue) == ["A", "B"]


@postgres
def test_the_error_names_the_grant_for_cancelling_and_pausing(queue, server, role, clock):
    execute(f"RESET ROLE; GRANT SELECT, INSERT, UPDATE, DELETE ON {RECORD} TO {role}")
    execute(f"SET ROLE {role}")
    ids = put(queue, "AB")
    with pytest.raises(DatabaseError, match=r"GRANT .* ON vtrr_django_queuerecord") as raised:
        queue.cancel(ids[:1])
    grant = str(raised.value).partition("Run: ")[2].replace("<the current role>", role)
    execute(f"RESET ROLE; {grant}; SET ROLE {role}")
    assert queue.cancel(ids[:1]) == ids[:1]
    queue.pause("a")
    flush(server)
    queue.resume("a")
    execute("RESET ROLE")
    recover(queue, clock)
    assert drain(queue) == ["B"]


@concurrent
def test_a_read_only_transaction(tasks):
    def read_only(**options):
        if connection.vendor == "mysql":
            execute("SET TRANSACTION READ ONLY")
        with transaction.atomic():
            if connection.vendor == "postgresql":
                execute("SET TRANSACTION READ ONLY")
            tasks.work.using(partition_key="a", **options).enqueue("A")

    with pytest.raises((DatabaseError, StoreUnavailable), match="enqueue with on_commit=False"):
        read_only()
    read_only(on_commit=False)
    assert (ready(tasks.queue), records()) == (["A"], 1)


@concurrent
def test_a_transaction_that_commits_after_a_rebuild(queue, server):
    def others():
        put(queue, "B")
        queue.reclaim()
        flush(server)
        queue.reclaim()

    with killed_before_the_push():
        put(queue, "A")  # Its row has the lower sequence number.
        Background(others).result()
    queue.reclaim()
    assert drain(queue) == ["B", "A"]


@postgres
@pytest.mark.parametrize("reliable", [True, False])
def test_a_commit_that_becomes_a_rollback_sends_nothing(configure, reliable):
    queue, calls = configure(RELIABLE_ENQUEUE=reliable), []
    with transaction.atomic():
        queue.put_all([{"task": "work"}])
        transaction.on_commit(lambda: calls.append("as in plain Django"))
        with pytest.raises(DatabaseError), connection.cursor() as cursor:
            cursor.execute("SELECT 1 / 0")
    assert (queue.depth().ready, unsent(), calls) == (0, 0, ["as in plain Django"])
