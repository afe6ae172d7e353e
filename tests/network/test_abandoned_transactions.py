"""The server ends the transactions of a worker that has frozen or vanished, and no others."""

import time

import pytest
from django.db import connections, transaction

from tests.network.conftest import SECONDS
from tests.races.suspend import resume, suspend
from vtrr_django.db.store import Store
from vtrr_django.db.timeouts import Timeouts
from vtrr_django.models import QueueState

pytestmark = [pytest.mark.pymysql, pytest.mark.stores("postgres", "mariadb")]

LEASING = "claimed_by = '"
LIMITS = {
    "postgres": "SELECT current_setting('idle_in_transaction_session_timeout'), "
    "current_setting('lock_timeout')",
    "mariadb": "SELECT @@wait_timeout, @@innodb_lock_wait_timeout",
}


@pytest.mark.extended
@pytest.mark.usefixtures("portable")
def test_a_frozen_worker_releases_its_tenant_and_later_continues(site):
    site.configure(LEASE_SECONDS=6)
    frozen = site.worker()
    stopped = site.relay.trap(LEASING, action=lambda link: suspend(frozen.pid))
    site.queue.set_partition("acme", share=2)
    backlog = site.enqueue("acme", count=5)
    assert stopped.wait(SECONDS)

    healthy = site.worker(relayed=False)
    site.completed(backlog + site.enqueue("globex"))
    healthy.terminate()
    assert healthy.end().status == 0

    resume(frozen.pid)
    site.completed(site.enqueue("acme"))
    assert "Traceback" not in frozen.err


@pytest.mark.extended
@pytest.mark.parametrize(
    ("task", "statement", "size"),
    [
        ("plain", LEASING, 0),
        ("plain", "SELECT payload FROM", 12_000_000),  # The server is blocked in a write.
        ("atomic", "INTO vtrr_django_completedjob", 0),
    ],
    ids=["lease", "large reply", "atomic"],
)
@pytest.mark.usefixtures("portable")
def test_a_vanished_worker_releases_its_job(site, task, statement, size):
    site.configure(LEASE_SECONDS=2, RECLAIM_INTERVAL=1, MAX_PAYLOAD_BYTES=15_000_000)
    ids = site.enqueue("acme", "SELECT 1" + " " * size, task=task)
    vanished = site.relay.trap(statement, action=lambda link: site.relay.go_down())
    site.worker()
    assert vanished.wait(SECONDS)
    site.worker("--worker-id=healthy", relayed=False)
    assert [job.worker_id for job in site.completed(ids)] == ["healthy"]


def test_the_limits_dont_reach_the_projects_transactions_or_atomic_jobs(store, make_queue):
    queue, database, seen = make_queue(), Store(store.alias), []

    def limits(cursor=None):
        return tuple(database.read(LIMITS[store.name])[0])

    def fail(cursor):
        raise ZeroDivisionError

    @queue.task(atomic=True)
    def record(self):
        seen.append(limits())
        transaction.on_commit(lambda: seen.append(limits()), store.alias)

    connections[store.alias].close()
    original = limits()
    assert set(database.transact(limits)).isdisjoint(original)
    with pytest.raises(ZeroDivisionError):
        database.transact(fail)
    with transaction.atomic(store.alias):
        record.queue("acme", [{}, {}])
        seen.append(limits())
    queue.worker().run_burst()
    assert seen == [original] * 5


@pytest.mark.extended
def test_a_transaction_that_is_only_slow_is_repeated_with_more_time(store):
    rows = QueueState.objects.using(store.alias)

    def work(cursor):
        rows.create(queue="first")
        time.sleep(1.5)
        rows.create(queue="second")

    Store(store.alias, Timeouts(idle=1, lock=1)).transact(work)
    assert sorted(rows.values_list("queue", flat=True)) == ["first", "second"]


def test_the_limits_cost_no_round_trip(site):
    database = Store(site.store.alias)
    with site.relayed():
        database.now()
        start = site.relay.round_trips
        with transaction.atomic(database.alias):
            database.now()
        middle = site.relay.round_trips
        database.transact(lambda cursor: cursor.now())
    assert site.relay.round_trips - middle == middle - start > 0
