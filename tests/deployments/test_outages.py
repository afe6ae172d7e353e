"""An outage that is longer than the lease doesn't restart running jobs."""

import signal
from datetime import UTC, datetime

import pytest
from django.db import transaction

from tests.combinations import combinations
from tests.deployments.site import runners
from tests.logins import new_login
from tests.relay import Link

pytestmark = pytest.mark.extended

LEASE_SECONDS = 6


def outlast(site, job):
    site.until(lambda: (datetime.now(UTC) - job.lease_expires_at).total_seconds() > 0.5)


def assert_runs_once(site, job_id):
    job = site.finish(job_id)
    assert (job.status, job.timeouts) == ("completed", 0)


@pytest.mark.stores("postgres", slow=["mariadb", "redis"])
@runners("worker", slow=["triggers", "fair", "remote"])
def test_a_new_worker_lets_the_holder_reconnect(make_site, runner):
    site = make_site(runner, LEASE_SECONDS=LEASE_SECONDS)
    job_id, relay = site.enqueue(), site.relay()
    site.start_worker(relay)
    site.wait_for_starts(1)
    with relay.down(Link.cut):
        outlast(site, site.queue.engine.job(job_id))
        site.enqueue()
        site.start_worker()
        site.wait_for_starts(2)
    assert_runs_once(site, job_id)


@pytest.mark.stores("sqlite", "redis")
@pytest.mark.disrupts_store
def test_a_call_that_hung_reclaims_nothing(make_site, store):
    site = make_site("worker", LEASE_SECONDS=LEASE_SECONDS)
    job_id, holder = site.enqueue(), site.start_worker()
    site.wait_for_starts(1)
    site.start_worker().wait_for("started")
    site.enqueue("unknown")
    site.until(lambda: site.queue.engine.depth().scheduled)  # The second worker is polling.
    with transaction.atomic():  # The holder must not be stopped while it has SQLite's lock.
        holder.signal(signal.SIGSTOP)
    job = site.queue.engine.job(job_id)
    with store.server().frozen() if store.name == "redis" else transaction.atomic():
        outlast(site, job)
    site.until(lambda: site.queue.engine.job(job_id) != job)
    holder.signal(signal.SIGCONT)
    assert_runs_once(site, job_id)


@pytest.mark.stores("postgres", slow=["mariadb"])
@combinations(
    ("worker", 4), ("fair", 0), runner=["worker", "fair", "command", "triggers"], max_age=[0, 4]
)
def test_leases_are_renewed_while_the_server_accepts_no_more_connections(
    make_site, store, runner, max_age
):
    site = make_site(runner, LEASE_SECONDS=LEASE_SECONDS)
    with new_login(store.alias) as login:
        login.settings["CONN_MAX_AGE"] = max_age
        job_id = site.enqueue()
        site.start_worker(login=login, slots=2)
        site.wait_for_starts(1)
        login.refuse_new_connections()
        for _ in range(2):
            outlast(site, site.queue.engine.job(job_id))
            assert site.queue.reclaim() == 0
        if max_age:  # The connections that save outcomes have been closed for their age.
            login.accept_new_connections()
        assert_runs_once(site, job_id)
