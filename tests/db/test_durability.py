"""Leases and outcomes wait for PostgreSQL's disk and standby, but without the queue's lock."""

import os
import signal
import subprocess
from contextlib import ExitStack
from itertools import pairwise

import pytest

from tests import services
from tests.chaos.databases import PostgreSQL, find_program, with_synchronous_standby
from tests.db.own_server import create_database, query
from tests.management.shop import Project
from tests.pgbouncer import pgbouncer
from tests.races.waiting import until
from tests.relay import Relay
from vtrr_django.engines.sql.procedures.source import prefix
from vtrr_django.models.tables import COMPLETED, JOB, LEASED, QUEUE

pytestmark = pytest.mark.extended

TASKS = """
import time
from pathlib import Path

from vtrr_django import get_queue
from vtrr_django.signals import job_finished

queue = get_queue()

@queue.task
def work(self, name):
    Path(f"started {name}").touch()
    while name == "first" and not Path("go").exists():
        time.sleep(0.01)

def confirm(**arguments):
    Path("confirmed").touch()

job_finished.connect(confirm)
"""
TABLES_ONLY = "GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO worker"
WITH_TIMEOUT = {"OPTIONS": {"options": "-c statement_timeout=3s"}}
_STALLED = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND query LIKE "
WAITING_CALLS = _STALLED + "'CALL%finish_and_lease%'"
LATE_CALLS = _STALLED + "'CALL%' AND query_start < clock_timestamp() - interval '4s'"


@pytest.fixture(scope="module")
def servers():
    services.need_program(find_program("pg_basebackup") or "pg_basebackup")
    with with_synchronous_standby(fsync="off", wal_level="logical", autovacuum="off") as servers:
        query(servers[0].settings(), "CREATE ROLE worker LOGIN")
        yield servers


@pytest.fixture
def database(servers):
    return create_database(servers[0])


@pytest.fixture
def standby(servers):
    """The relay that leads to the standby."""
    return servers[1]


def shop(folder, database, cost="runtime"):
    return Project(folder, {"tasks": TASKS}, DATABASES={"default": database}, VTRR={"COST": cost})


def run(project, code):
    """Run code in a process that then ends at once, so that it commits nothing else."""
    project.manage("shell", "-c", f"import os; from shop.tasks import *; {code}; os._exit(0)")


def prepare(folder, database, *names):
    project = shop(folder, database)
    project.manage("migrate")
    run(project, f"work.queue('acme', [{{'args': [name]}} for name in {names}])")
    return project


def effects(folder):
    return [name for name in ("started second", "confirmed") if (folder / name).exists()]


def check_that_calls_wait(count, database, folder):
    until(lambda: effects(folder) or len(query(database, WAITING_CALLS)) == count, "calls to wait")
    assert effects(folder) == []


def check_that_the_timeout_passes(database, folder):
    until(lambda: effects(folder) or query(database, LATE_CALLS), "the timeout to pass")
    assert effects(folder) == []


@pytest.mark.parametrize("route", ["direct", "pgbouncer"])
def test_nothing_starts_or_is_confirmed_while_the_standby_is_stalled(
    standby, database, tmp_path, route
):
    prepare(tmp_path, database, "first", "second")
    query(database, TABLES_ONLY)
    login = database | {"USER": "worker"}
    with ExitStack() as stack:
        if route == "pgbouncer":
            login["PORT"] = stack.enter_context(pgbouncer(login, tmp_path)).port
        worker = stack.enter_context(shop(tmp_path, login).start("vtrr_worker"))
        until((tmp_path / "started first").exists, "the first job to start")
        with standby.held():
            (tmp_path / "go").touch()
            check_that_calls_wait(1, database, tmp_path)
            assert query(database, f"SELECT state FROM {JOB}") == [LEASED]
            lock = f"SET synchronous_commit TO local; SELECT FROM {QUEUE} FOR UPDATE NOWAIT"
            query(database, lock)
        until(lambda: len(effects(tmp_path)) == 2, lambda: f"the worker to continue: {worker.err}")
    assert "procedures" not in worker.err


def test_a_statement_timeout_does_not_end_the_wait_of_a_lease(standby, database, tmp_path):
    prepare(tmp_path, database, "first", "second")
    with shop(tmp_path, database | WITH_TIMEOUT).start("vtrr_worker"):
        until((tmp_path / "started first").exists, "the first job to start")
        with standby.held():
            (tmp_path / "go").touch()
            check_that_the_timeout_passes(database, tmp_path)


def test_a_statement_timeout_does_not_end_the_wait_of_an_enqueue(standby, database, tmp_path):
    prepare(tmp_path, database, "a")
    project = shop(tmp_path, database | WITH_TIMEOUT)
    code = "from shop.tasks import *; work.queue('acme', [{'args': ['a']}] * 2); confirm()"
    with ExitStack() as stack:
        with standby.held():
            process = stack.enter_context(project.start("shell", "-c", code))
            check_that_the_timeout_passes(database, tmp_path)
        assert process.end().status == 0
    assert query(database, f"SELECT count(*) FROM {JOB}") == [3]


def test_an_outcome_whose_reply_was_lost_is_not_confirmed_either(standby, database, tmp_path):
    prepare(tmp_path, database, "first")
    with (
        Relay("127.0.0.1", database["PORT"]) as network,
        shop(tmp_path, database | {"PORT": network.port}, "weight").start("vtrr_worker"),
    ):
        until((tmp_path / "started first").exists, "the job to start")
        with standby.held():
            (tmp_path / "go").touch()
            check_that_calls_wait(1, database, tmp_path)
            network.cut()
            check_that_calls_wait(2, database, tmp_path)
        until(lambda: effects(tmp_path), "the outcome to be confirmed")


def stop_wal_writer(database):
    """Stop it and return True, unless it is writing. Its lock would then block every commit."""
    writer = "FROM pg_stat_activity WHERE backend_type = 'walwriter'"
    [pid] = query(database, f"SELECT pid {writer}")
    os.kill(pid, signal.SIGSTOP)
    if not (is_idle := query(database, f"SELECT wait_event_type {writer}") == ["Activity"]):
        os.kill(pid, signal.SIGCONT)
    return is_idle


@pytest.mark.parametrize("cost", ["weight", "runtime"])
def test_leases_and_outcomes_survive_a_crash(tmp_path, cost):
    services.need_program(find_program("initdb") or "initdb")
    with PostgreSQL(autovacuum="off") as server:
        database = server.settings()
        prepare(tmp_path, database, *"abcdefgh")
        project = shop(tmp_path, database, cost)

        def crash_after(code):
            # Without this process, an asynchronous commit stays in the server's memory.
            until(lambda: stop_wal_writer(database), "the WAL writer to be idle")
            run(project, code)
            server.kill()
            server.start()

        crash_after("queue.lease(3)")
        assert query(database, f"SELECT count(*) FROM {JOB} WHERE state = {LEASED}") == [3]
        crash_after("queue.ack(queue.lease()[0])")
        assert query(database, f"SELECT count(*) FROM {COMPLETED}") == [1]


def test_logical_decoding_shows_only_changes_to_tables(database, tmp_path):
    project = prepare(tmp_path, database, *"abcdefgh")
    query(database, "SELECT pg_create_logical_replication_slot('cdc', 'test_decoding')")
    run(project, "[queue.ack(job) for _ in range(8) for job in queue.lease()]")
    changes = query(database, "SELECT data FROM pg_logical_slot_get_changes('cdc', NULL, NULL)")
    kinds = [change.split()[0] for change in changes]
    assert set(kinds) == {"BEGIN", "table", "COMMIT"}
    assert ("BEGIN", "COMMIT") not in pairwise(kinds)


@pytest.mark.parametrize("change", ["REVOKE UPDATE ON SEQUENCE {} FROM PUBLIC", "DROP SEQUENCE {}"])
def test_without_the_sequence_a_lease_waits_in_its_own_commit(standby, database, tmp_path, change):
    prepare(tmp_path, database, "a")
    query(database, f"{TABLES_ONLY}; {change.format(prefix() + 'commits')}")
    project = shop(tmp_path, database | {"USER": "worker"})
    with ExitStack() as stack:
        with standby.held():
            code = "from shop.tasks import queue; assert queue.lease()"
            process = stack.enter_context(project.start("shell", "-c", code))
            until(lambda: query(database, WAITING_CALLS), "the lease to wait")
            assert LEASED not in query(database, f"SELECT state FROM {JOB}")
        assert (process.end().status, process.err) == (0, "")


def test_a_backup_needs_no_new_privilege(database, tmp_path):
    prepare(tmp_path, database, "a")
    sequences = query(database, "SELECT relname FROM pg_class WHERE relname LIKE '%\\_seq'")
    query(database, f"{TABLES_ONLY}; GRANT SELECT ON SEQUENCE {', '.join(sequences)} TO worker")
    url = "postgresql://worker@{HOST}:{PORT}/{NAME}".format(**database)
    dump = subprocess.run(
        [find_program("pg_dump"), url], capture_output=True, text=True, check=False
    )
    assert (dump.returncode, dump.stderr) == (0, "")


def test_migrate_restores_the_sequence_or_drops_it_with_the_app(database, tmp_path):
    project = prepare(tmp_path, database, "a")
    query(database, f"DROP SEQUENCE {prefix()}commits")
    project.manage("migrate")
    assert query(database, f"SELECT last_value FROM {prefix()}commits") == [1]
    project.manage("migrate", "vtrr_django", "zero")
    assert query(database, "SELECT relname FROM pg_class WHERE relname LIKE 'vtrr%'") == []
