"""Timeouts and deadlines behind PgBouncer, in transaction mode."""

import time

import pytest

from tests import services
from tests.network.conftest import SECONDS
from tests.network.test_abandoned_transactions import LEASING, LIMITS
from tests.pgbouncer import pgbouncer
from tests.races.threads import Background
from tests.races.waiting import until
from tests.relay import Relay
from vtrr_django.domain.context.repeatable import repeatable
from vtrr_django.models.tables import BUCKET

pytestmark = [pytest.mark.stores("postgres"), pytest.mark.extended]


@pytest.fixture
def pooler(tmp_path):
    with pgbouncer(services.SERVICES["postgres"].settings(), tmp_path) as pooler:
        yield pooler


@pytest.fixture
def pooled(site, pooler):
    """The database settings that lead through the site's relay and a pooler."""
    with Relay("127.0.0.1", pooler.port) as site.relay:
        yield {"HOST": "127.0.0.1", "PORT": site.relay.port, "OPTIONS": {}}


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


@pytest.mark.usefixtures("_short_deadlines")
def test_a_slow_statement_completes_and_leaves_no_settings(site, pooled):
    store = site.queue.engine.store
    with site.another_connection(**pooled), repeatable():
        before = store.read(LIMITS["postgres"])
        assert store.transact(
            lambda cursor: cursor.rows(f"SELECT pg_sleep(4), count(*) FROM {BUCKET}")
        )
        assert store.read(LIMITS["postgres"]) == before


@pytest.mark.usefixtures("_short_deadlines")
def test_everything_waits_through_a_pause(site, pooler, pooled, tmp_path):
    insert = f"INSERT INTO {BUCKET} (name, state) SELECT gen_random_uuid(), '' FROM pg_sleep(3)"
    worker, flags = (
        site.worker("--concurrency=5", tick=0.2, **pooled),
        [tmp_path / n for n in "abcd"],
    )
    ids = [site.enqueue("acme", "SELECT 1", str(flag), insert)[0] for flag in flags]
    until(lambda: len(list(tmp_path.glob("*.waiting"))) == 4, "the jobs to connect", SECONDS)
    with site.relayed_threads(**pooled), pooler.paused():
        for flag in flags:
            flag.touch()
        request = Background(lambda: site.enqueue("globex"))
        time.sleep(6)  # That is 30 ticks.
    site.completed(ids)
    assert site.execute(f"SELECT count(*) FROM {BUCKET}") == [(4,)]
    site.completed(request.result())
    assert "Closed a connection" not in worker.err
