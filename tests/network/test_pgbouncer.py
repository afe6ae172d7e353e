"""Timeouts and deadlines behind PgBouncer, in transaction mode."""

import os
import subprocess

import pytest

from tests import services
from tests.chaos.databases import find_program
from tests.network.conftest import SECONDS
from tests.network.test_abandoned_transactions import LEASING, LIMITS
from tests.ports import claim_port, give_back
from tests.races.waiting import until
from tests.relay import Relay
from vtrr_django.db import deadlines

pytestmark = [pytest.mark.stores("postgres"), pytest.mark.extended]

CONFIG = """
[databases]
* = host={HOST} port={PORT} user={USER} {password}
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {port}
unix_socket_dir =
auth_type = any
pool_mode = transaction
"""


@pytest.fixture
def pooled(site, tmp_path):
    """The database settings that lead through the site's relay and a pooler."""
    services.need_program(program := find_program("pgbouncer") or "pgbouncer")
    server, port = services.SERVICES["postgres"].settings(), claim_port()
    password = server["PASSWORD"] and f"password={server['PASSWORD']}"
    config, log = tmp_path / "pgbouncer.ini", tmp_path / "log"
    config.write_text(CONFIG.format(**server, port=port, password=password))
    command = [program, *(["--user=nobody"] if os.geteuid() == 0 else []), config]
    with log.open("w") as file, subprocess.Popen(command, stderr=file) as process:
        try:
            until(lambda: "process up" in log.read_text(), log.read_text, SECONDS)
            with Relay("127.0.0.1", port) as site.relay:
                yield {"HOST": "127.0.0.1", "PORT": site.relay.port, "OPTIONS": {}}
        finally:
            process.kill()
            give_back(port)


@pytest.mark.usefixtures("portable")
def test_a_worker_recovers_from_silence_in_the_middle_of_a_lease(site, pooled):
    site.relay.trap(LEASING, action=lambda link: site.relay.silence())
    worker = site.worker(**pooled)
    site.completed(site.enqueue("acme", count=3))
    assert "the server is not running the statement" in worker.err


def test_the_procedures_work_and_leave_no_settings(site, pooled):
    site.configure(RATE="1000/s", COST="runtime")
    store, show = (
        site.queue.engine.store,
        "SELECT name, setting FROM pg_settings WHERE name !~ 'plpgsql'",
    )
    worker = site.worker("--concurrency=4", **pooled)
    with site.another_connection(**pooled):
        before = store.read(show)
        site.completed(site.enqueue("acme", count=30) + site.enqueue("globex", msg_id="m"))
        assert store.read(show) == before
    assert "procedures" not in worker.err


def test_a_slow_statement_completes_and_leaves_no_settings(site, pooled, monkeypatch):
    monkeypatch.setattr(deadlines, "TICK", 0.2)
    store = site.queue.engine.store
    with site.another_connection(**pooled):
        before = store.read(LIMITS["postgres"])
        assert store.transact(lambda cursor: cursor.rows("SELECT pg_sleep(4)"))
        assert store.read(LIMITS["postgres"]) == before
