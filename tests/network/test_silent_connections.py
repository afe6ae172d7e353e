"""Connections that stop answering without being closed, and statements that are only slow."""

import threading
from queue import SimpleQueue

import pytest
from django.db import connections

from tests.network.conftest import SECONDS
from tests.races.waiting import until
from vtrr_django import StoreUnavailable
from vtrr_django.db import deadlines, sessions
from vtrr_django.execution.listening import ListenerThread
from vtrr_django.models.tables import BUCKET, JOB

pytestmark = [
    pytest.mark.mysqlclient,
    pytest.mark.stores("postgres", "mariadb"),
    pytest.mark.extended,
]
postgres = pytest.mark.stores("postgres")

SLEEP = {"postgres": "SELECT pg_sleep({})", "mariadb": "SELECT SLEEP({})"}


@pytest.fixture
def _short_deadlines(monkeypatch):
    monkeypatch.setattr(deadlines, "TICK", 0.2)
    monkeypatch.setattr(sessions, "CONNECT_SECONDS", 2)


def test_a_worker_and_its_jobs_reconnect(site, tmp_path):
    worker = site.worker("--concurrency=2")
    connected = site.relay.trap("SELECT 42", action=lambda link: None)
    running = site.enqueue("acme", "SELECT 41", "SELECT 42", str(tmp_path / "go"), "SELECT 43")
    assert connected.wait(SECONDS)
    site.completed(site.enqueue("globex", "SELECT 1"))  # This thread keeps its connection.

    site.relay.silence()
    (tmp_path / "go").touch()
    [job] = site.completed(site.enqueue("globex", "SELECT 1"))
    assert job.delivery_count == 0
    [job] = site.completed(running)
    assert job.delivery_count == 1
    assert "no reply" in worker.err


@postgres
@pytest.mark.parametrize(
    "database",
    [{}, {"OPTIONS": {"pool": True}}, {"OPTIONS": {"pool": True}, "CONN_HEALTH_CHECKS": True}],
    ids=["kept", "pool", "checked pool"],
)
def test_a_job_doesnt_get_an_idle_connection_that_is_silent(site, database):
    links = []
    site.relay.trap("SELECT 42", action=links.append)
    worker = site.worker(**database)
    site.completed(site.enqueue("acme", "SELECT 42"))
    links[0].silence()
    jobs = site.completed(site.enqueue("acme", "SELECT 1", count=8))
    assert {job.delivery_count for job in jobs} == {0}
    worker.wait_for("no reply")


@postgres
def test_an_atomic_job_is_retried_if_its_completion_gets_no_reply(site):
    site.configure(LEASE_SECONDS=5)
    site.relay.trap("SELECT 42", "INTO vtrr_django_completedjob")
    worker = site.worker()
    site.completed(site.enqueue("acme", "SELECT 42", task="atomic"))
    assert "no reply" in worker.err


def test_an_atomic_job_doesnt_wait_for_the_locks_of_its_lost_attempt(site, tmp_path):
    insert = f"INSERT INTO {BUCKET} (name, state) VALUES ('unique', '')"
    site.worker()
    ids = site.enqueue("acme", insert, str(tmp_path / "go"), task="atomic")
    until((tmp_path / "go.waiting").exists, "the job's INSERT", SECONDS)
    site.relay.silence()
    (tmp_path / "go").touch()
    [job] = site.completed(ids)
    assert job.delivery_count == 1


@pytest.mark.stores("postgres", slow=["mariadb"])
def test_sigterm_stops_a_worker_that_cannot_reach_its_database(site):
    worker = site.worker()
    site.completed(site.enqueue("acme"))
    poll = "finish_and_lease" if site.store.name == "postgres" else "marked"
    assert site.relay.trap(poll, action=lambda link: site.relay.go_down()).wait(SECONDS)
    worker.terminate()
    assert worker.end(SECONDS).status == 0


@pytest.mark.usefixtures("_short_deadlines")
class TestInAnyProcess:
    def test_calls_fail_while_nothing_answers_and_then_recover(self, site):
        with site.relayed():
            site.enqueue("acme")
            with site.relay.down():
                with pytest.raises(StoreUnavailable, match="no reply"):
                    site.enqueue("acme")
                with pytest.raises(StoreUnavailable):  # Now it has to connect.
                    site.enqueue("acme")
            assert site.queue.depth().ready == 1

    def test_a_slow_statement_completes(self, site):
        sleep = SLEEP[site.store.name].format(4)
        with site.relayed():
            assert site.queue.engine.store.transact(lambda cursor: cursor.rows(sleep))

    def test_a_bulk_enqueue_completes_over_a_slow_network(self, site):
        site.relay.delay = 0.3  # About 200 kB per second.
        with site.relayed():
            site.enqueue("acme", "x" * 10_000, count=80)
        assert site.queue.depth().ready == 80

    def test_a_single_statement_stops_waiting_for_a_lock(self, site):
        lock = f"LOCK TABLE {JOB}" + (" WRITE" if site.store.name == "mariadb" else "")
        with site.another_connection() as holder, holder.cursor() as cursor:
            holder.set_autocommit(False)
            cursor.execute(lock)
        with site.another_connection() as waiter:
            waiter.ensure_connection()
            session = sessions.session_id(waiter.connection)
            with pytest.raises(StoreUnavailable, match="lock"):
                site.enqueue("acme")
        until(
            lambda: not sessions.read_activity(waiter.copy(), session, 0),
            "the server to stop waiting too",
            SECONDS,
        )

    @postgres
    def test_the_projects_own_query_outlasts_an_interruption(self, site):
        with site.relayed() as connection, connection.cursor() as cursor:
            site.enqueue("acme")
            site.relay.trap("SELECT 42", action=lambda link: threading.Event().wait(3))
            cursor.execute("SELECT 42")
            assert cursor.fetchall() == [(42,)]


@postgres
def test_a_silent_listener_is_replaced(site, monkeypatch):
    monkeypatch.setattr("vtrr_django.execution.listening.QUIET_SECONDS", 0.5)
    relayed = connections.settings["postgres"] | {"HOST": "127.0.0.1", "PORT": site.relay.port}
    monkeypatch.setitem(connections.settings, "postgres", relayed)
    reports = SimpleQueue()
    listener = ListenerThread([site.queue.source], reports.put)
    listener.start()
    try:
        reports.get(timeout=SECONDS)
        site.relay.silence()
        assert site.relay.trap("LISTEN", action=lambda link: None).wait(SECONDS)
    finally:
        listener.stop()
        listener.join()
