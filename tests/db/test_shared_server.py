"""What our migrations and calls do to the other users of a PostgreSQL server."""

from functools import partial

import pytest

from tests import services
from tests.chaos.databases import PostgreSQL, find_program
from tests.db.own_server import connect, create_database, query
from tests.management.shop import Project
from tests.pgbouncer import pgbouncer
from tests.races.waiting import until

pytestmark = pytest.mark.extended

MIGRATE_UNDER_LOCK = """
from django.core.management import call_command
from django.db import connection
connection.cursor().execute("SELECT pg_advisory_lock(1)")
call_command("migrate", skip_checks=False)
"""
LARGE_HISTORY = """
INSERT INTO vtrr_django_completedjob (
    id, queue, partition_key, task_name, payload, weight, priority, delivery_count, timeouts,
    worker_id, created_at, ready_at, claimed_at, runtime, completed_at
)
SELECT n, 'default', 'a', 't', '{}', 1, 0, 0, 0, 'w', now(), now(), now(), 0, now()
FROM generate_series(0, 100000) n
"""
OLD_SNAPSHOT = "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1"
TASKS = """
from vtrr_django import get_queue

@get_queue().task(store_result=True)
def plain(self, text):
    return text

@get_queue().task(store_result=True, atomic=True)
def atomic(self, text):
    return text

def enqueue():
    for number in range(50):
        for task in (plain, atomic):
            task.queue(f"private tenant {number}", [{"args": [f"private {number}"]}] * 2)
"""


@pytest.fixture(scope="module")
def server():
    services.need_program(find_program("initdb") or "initdb")
    with PostgreSQL(shared_preload_libraries="pg_stat_statements", fsync="off") as server:
        yield server


@pytest.fixture
def database(server):
    return create_database(server)


@pytest.fixture
def project(database, tmp_path):
    return Project(tmp_path, {}, DATABASES={"default": database})


def add_large_history(project, database):
    project.manage("migrate", "vtrr_django", "0019")
    query(database, LARGE_HISTORY)


def waiting_statements(database):
    return query(database, "SELECT query FROM pg_stat_activity WHERE wait_event_type = 'Lock'")


@pytest.mark.parametrize("history", ["none", "large"])
def test_two_replicas_migrate_under_one_advisory_lock(project, database, history):
    if history == "large":
        add_large_history(project, database)
    start = partial(project.start, "shell", "-c", MIGRATE_UNDER_LOCK)
    with connect(database) as holder:
        holder.execute("SELECT pg_advisory_lock(1)")
        with start() as first, start() as second:
            until(lambda: len(waiting_statements(database)) == 2, "both replicas to wait")
            holder.close()
            assert (first.end().status, second.end().status) == (0, 0), first.err + second.err
    [index] = query(database, "SELECT pg_get_indexdef('vtrr_completed_partition'::regclass)")
    assert index.endswith("seq)")


def test_a_first_installation_waits_for_no_other_transaction(project, database):
    with connect(database) as report:
        report.execute(OLD_SNAPSHOT)
        assert "0020_tenant_history... OK" in project.manage("migrate")


def test_a_large_history_is_otherwise_indexed_without_blocking_workers(project, database):
    add_large_history(project, database)
    with connect(database) as report:
        report.execute(OLD_SNAPSHOT)
        with project.start("migrate") as migration:
            [statement] = until(lambda: waiting_statements(database), "the index to be built")
            assert statement.startswith("CREATE INDEX CONCURRENTLY")
            report.close()
            assert migration.end().status == 0


def test_jobs_stay_out_of_pg_stat_statements(database, tmp_path):
    with pgbouncer(database, tmp_path) as pooler:
        project = Project(
            tmp_path,
            {"tasks": TASKS},
            DATABASES={"default": database | {"PORT": pooler.port}},
            VTRR={"QUEUES": {"default": {"RATE": "9999/s", "COST": "runtime", "PREFETCH": 1}}},
        )
        project.manage("migrate")
        query(database, "CREATE EXTENSION pg_stat_statements; SELECT pg_stat_statements_reset()")
        project.manage("shell", "-c", "from shop.tasks import enqueue; enqueue()")
        assert "200 succeeded" in project.manage("vtrr_worker", "--burst", "--concurrency=2")
    statements = query(database, "SELECT query FROM pg_stat_statements")
    assert not [text for text in statements if "private" in text]
    assert sum(text.startswith("CALL") for text in statements) == 5
    assert len(statements) < 100, "\n".join(sorted(text[:70] for text in statements))


WITH_COMMENTS = """
from django.db import connection, transaction
from opentelemetry.instrumentation.sqlcommenter_utils import _add_sql_comment
from shop.tasks import plain

def comment(execute, sql, *args):
    return execute(_add_sql_comment(sql, route="upload/<int:pk>"), *args)

with connection.execute_wrapper(comment):
    with plain.owner.batch(partition_key="acme"):
        plain.enqueue(0, partition_key="acme")
    with transaction.atomic():
        for options in ({"lock": "a"}, {"unique": "until_finished"}, {"msg_id": "m"}):
            plain.using(partition_key="acme", **options).enqueue(1)
        plain.queue("acme", [{"args": [2]}] * 2)
        with plain.owner.batch(partition_key="acme"):
            plain.enqueue(3, partition_key="acme")
"""


def test_enqueues_work_with_sql_comments(database, tmp_path):
    project = Project(tmp_path, {"tasks": TASKS}, DATABASES={"default": database})
    project.manage("migrate")
    project.manage("shell", "-c", WITH_COMMENTS)
    assert "7 succeeded" in project.manage("vtrr_worker", "--burst")


LISTEN = """
from select import select
from shop.tasks import plain
source = plain.owner.source
if listener := source.open_listener([source]):
    plain.enqueue("a", partition_key="acme")
    select([listener], [], [], 60)
    print("Notified:", *listener.read())
"""


@pytest.mark.parametrize("notify", [True, "always"])
def test_workers_can_listen_through_a_proxy_in_session_mode(database, tmp_path, notify):
    with pgbouncer(database, tmp_path, "session") as pooler:
        project = Project(
            tmp_path,
            {"tasks": TASKS},
            DATABASES={"default": database | {"PORT": pooler.port}},
            VTRR={"QUEUES": {"default": {"NOTIFY": notify}}},
        )
        project.manage("migrate")
        output = project.manage("shell", "-c", LISTEN)
    assert ("Notified: default" in output) is (notify == "always")
