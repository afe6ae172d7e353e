"""A transaction that the server doesn't end, such as the project's, only delays its own tenant."""

from uuid import uuid4

import pytest
from django.db import transaction

from tests.races.waiting import until
from vtrr_django import StoreUnavailable
from vtrr_django.health import check_health
from vtrr_django.models import QueueState

pytestmark = [pytest.mark.stores("postgres", "mariadb"), pytest.mark.extended]


def lock(site, tenant):
    """Change a tenant's plan in a transaction, and return its connection."""
    with site.another_connection() as connection:
        connection.set_autocommit(False)
        site.queue.engine.set_partition(tenant, share=3)
    return connection


def starving(site):
    [health] = check_health([site.queue]).queues
    return [finding for finding in health.findings if finding.id == "starving"]


@pytest.mark.parametrize("state", ["ready", "due", "new"])
def test_other_tenants_continue(site, state):
    site.configure(RECLAIM_INTERVAL=1)
    # InnoDB would also lock the neighbors of a row that an earlier test has just deleted.
    locked = f"acme-{uuid4().hex}"
    site.queue.set_partition("other" if state == "new" else locked, share=2)
    options = {"ready": {"count": 2}, "due": {"delay": 0.01}, "new": {}}[state]
    backlog = site.enqueue(locked, **options)
    holder = lock(site, locked)

    worker = site.worker()
    for tenant in ("globex", "initech", "globex"):
        site.completed(site.enqueue(tenant))
    worker.wait_for(f"Tenant {locked!r} of queue default is locked")
    assert site.queue.depth().ready == len(backlog)
    holder.commit()
    site.completed(backlog)


@pytest.mark.parametrize("task", ["plain", "atomic"])
def test_a_running_job_ends_although_its_time_cannot_be_charged(site, tmp_path, task):
    site.configure(COST="runtime")
    ids = site.enqueue("acme", str(tmp_path / "go"), task=task)
    worker = site.worker()
    until(lambda: site.queue.depth().leased, "the job to start")
    lock(site, "acme")
    (tmp_path / "go").touch()
    site.completed(ids + site.enqueue("globex"))
    worker.terminate()
    assert worker.end().status == 0


def test_health_names_the_tenant(site):
    for tenant in ("acme", "globex"):
        site.enqueue(tenant, count=2)
    site.store.advance("default", 10)
    assert starving(site) == []
    lock(site, "acme")
    [finding] = starving(site)
    assert (finding.status, finding.facts) == ("warning", {"tenants": 1, "partition_key": "acme"})
    assert "'acme'" in finding.sentence


def test_changing_its_settings_fails_instead_of_being_skipped(site, monkeypatch):
    monkeypatch.setattr("vtrr_django.db.store.MAX_ATTEMPTS", 2)
    site.enqueue("acme", count=2)
    lock(site, "acme")
    with pytest.raises(StoreUnavailable, match="still busy"):
        site.queue.pause("acme")


def test_a_transaction_that_changes_the_queue_does_not_stop_leases_that_take_turns(site):
    site.configure(COST="runtime")
    ids = site.enqueue("acme", count=2) + site.enqueue("globex", count=2)
    with site.another_connection() as connection:
        connection.set_autocommit(False)
        site.queue.engine.pause()
    site.worker()
    site.completed(ids)


def test_a_job_that_ends_in_the_projects_transaction_does_not_lock_the_queue(site):
    site.configure(COST="runtime")
    site.enqueue("acme", count=2)
    [job] = site.queue.lease()
    with site.another_connection() as connection:
        connection.set_autocommit(False)
        assert site.queue.ack(job, runtime=1.0)
    unlocked = QueueState.objects.using(site.store.alias).select_for_update(skip_locked=True)
    with transaction.atomic(site.store.alias):
        assert [row.queue for row in unlocked.filter(queue="default")] == ["default"]
