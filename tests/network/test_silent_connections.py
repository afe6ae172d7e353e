"""Connections that stop answering without being closed, and statements that are only slow."""

import time
from queue import SimpleQueue

import pytest
from django.db import connections

from tests.clock import Clock
from tests.network.conftest import SECONDS, SLEEP
from tests.races.waiting import until
from vtrr_django import StoreUnavailable
from vtrr_django.db import other_sessions, sessions
from vtrr_django.domain.leasing import outage_grace
from vtrr_django.execution.listening import ListenerThread
from vtrr_django.health import check_health
from vtrr_django.models.tables import BUCKET, JOB

pytestmark = [
    pytest.mark.pymysql,
    pytest.mark.stores("postgres", "mariadb"),
    pytest.mark.extended,
]
postgres = pytest.mark.stores("postgres")


def test_a_worker_reconnects(site):
    worker = site.worker()
    site.completed(site.enqueue("globex", "SELECT 1"))  # This thread keeps its connection.
    site.relay.silence()
    [job] = site.completed(site.enqueue("globex", "SELECT 1"))
    assert job.delivery_count == 0
    assert "no reply" in worker.err


@postgres
def test_a_time_limit_ends_a_job_whose_own_connection_is_silent(site):
    site.configure(TIME_LIMIT=2)
    site.relay.trap("SELECT 42")
    site.worker("--max-memory=2G")  # This gives it a parent process.
    [job] = site.completed(site.enqueue("acme", "SELECT 42"))
    assert job.timeouts == 1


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


def is_connected(connection, session):
    with other_sessions.inspect(connection, connection.connection) as server:
        return session in server.read()


@pytest.mark.usefixtures("_short_deadlines")
class TestInAnyProcess:
    def test_a_health_check_fails_while_nothing_answers_and_then_recovers(self, site):
        def store_status():
            return check_health([site.queue]).queues[0].findings[0].status

        with site.relayed():
            site.enqueue("acme")
            with site.relay.down():
                assert store_status() == "critical"
                assert store_status() == "critical"  # Now it has to connect.
            assert store_status() == "ok"

    def test_an_enqueue_that_never_arrives_fails_and_its_session_is_ended(self, site):
        with site.relayed() as connection:
            site.enqueue("acme")
            session = sessions.session_id(connection.connection)
            site.relay.silence()
            with pytest.raises(StoreUnavailable, match="not running the statement"):
                site.enqueue("acme")
            assert site.queue.depth().ready == 1
        until(lambda: not is_connected(connection, session), "the session to end", SECONDS)

    @pytest.mark.parametrize(("is_silent", "seconds"), [(True, 25), (False, 3)])
    def test_an_outage_that_only_the_connections_check_noticed_gets_the_full_grace_period(
        self, site, monkeypatch, is_silent, seconds
    ):
        site.configure(LEASE_SECONDS=6)
        source, granted = site.queue.source, []
        monkeypatch.setattr(site.queue.engine, "grant_grace", lambda span, _: granted.append(span))
        monkeypatch.setattr(source.contact, "_reached_at", time.monotonic())
        with site.relayed() as connection:
            site.enqueue("acme")
            if is_silent:
                site.relay.silence()
            assert connection.is_usable() is not is_silent
        monkeypatch.setattr(outage_grace, "time", Clock(time.monotonic() + 30))
        source.with_grace(source.reclaim_before)
        assert granted == [seconds]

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
            lambda: not is_connected(waiter, session),
            "the server to stop waiting too",
            SECONDS,
        )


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
