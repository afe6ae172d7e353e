"""Queries that look lost, but will be answered. Each waits well past the shortened deadlines."""

import time

import pytest

from tests.logins import new_login
from tests.network.conftest import SECONDS, SLEEP
from tests.races.threads import Background
from tests.races.waiting import until
from tests.relay import Link
from vtrr_django import StoreUnavailable
from vtrr_django.domain.context.repeatable import repeatable

pytestmark = [
    pytest.mark.pymysql,
    pytest.mark.stores("postgres", "mariadb"),
    pytest.mark.extended,
    pytest.mark.usefixtures("_short_deadlines"),
]


@pytest.fixture
def login(site):
    return site.stack.enter_context(new_login(site.store.alias))


@pytest.mark.parametrize("delay", ["slow query", "loop over a cursor", "late reply"])
@pytest.mark.stores("postgres", slow=["mariadb"])
def test_a_job_keeps_its_connection_after_the_worker_has_lost_one(site, login, delay, tmp_path):
    go = str(tmp_path / "go")
    steps = {
        "slow query": [go, SLEEP[site.store.name].format(3)],
        "loop over a cursor": [[go], "SELECT 1"],
        "late reply": [go, "SELECT 42"],
    }
    site.relay.trap("SELECT 42", action=lambda link: time.sleep(3))
    worker = site.worker("--concurrency=2", tick=0.2, **login.settings)
    ids = site.enqueue("acme", "SELECT 1", *steps[delay])
    until((tmp_path / "go.waiting").exists, "the job to connect", SECONDS)
    site.relay.trap("vtrr_", action=Link.cut)
    worker.wait_for("is unavailable")
    if delay == "loop over a cursor":
        time.sleep(3)
    (tmp_path / "go").touch()
    [job] = site.completed(ids)
    assert (job.delivery_count, job.timeouts) == (0, 0)


@pytest.mark.psycopg2
def test_a_restricted_login_tells_a_slow_statement_from_a_lost_one(site, login):
    with site.another_connection(HOST="127.0.0.1", PORT=site.relay.port, **login.settings):
        assert site.queue.engine.store.read(SLEEP[site.store.name].format(3))
        site.relay.silence()
        with pytest.raises(StoreUnavailable, match="not running the statement"):
            site.enqueue("acme")


def test_a_workers_slow_statement_completes_on_a_full_server(site, login):
    with site.another_connection(**login.settings) as connection, repeatable():
        connection.ensure_connection()
        login.refuse_new_connections()
        assert site.queue.engine.store.read(SLEEP[site.store.name].format(3))


def test_an_enqueue_outlasts_a_network_that_answers_nothing(site):
    def hold():
        with site.relay.held():
            is_held.append(True)
            connecting = Background(lambda: site.enqueue("acme"))
            time.sleep(6)
        connecting.result()

    is_held = []
    with site.relayed_threads(), site.relayed() as connection:
        connection.ensure_connection()
        network = Background(hold)
        until(lambda: is_held, "the network to stop")
        site.enqueue("acme")
        network.result()
    assert site.queue.depth().ready == 2
