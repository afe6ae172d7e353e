"""Running out of memory kills every process of a worker, as on Kubernetes."""

import time

import pytest

from tests.contract.jobs import take
from tests.deployments.site import runners
from tests.races.waiting import until
from vtrr_django.execution.suspects import (
    DRAIN_SECONDS,
)

pytestmark = [pytest.mark.extended, pytest.mark.stores("postgres", slow=["redis"])]


def expire_leases(site):
    site.store.advance(site.queue.name, 200)
    site.queue.reclaim()


def restart_until_done(site, worker=None):
    """Kill and restart a worker whenever it runs out of memory, until the queue is empty."""
    flag = site.folder / "out of memory"
    while site.store.live(site.queue.name):
        worker = worker or site.start_worker(slots=3)
        site.until(lambda: flag.exists() or not site.store.live(site.queue.name))
        worker.kill()
        worker = None
        flag.unlink(missing_ok=True)
        expire_leases(site)


def suspect(site, task, tenant, timeouts):
    """Enqueue a job that has been killed with other workers."""
    job_id = site.enqueue(task, tenant)
    for _ in range(timeouts):
        take(site.queue.engine)
        expire_leases(site)
    return job_id


@pytest.mark.parametrize("most", [2, pytest.param(5, marks=pytest.mark.slow)])
@runners("command", "triggers", "fair", slow=["worker"])
def test_only_the_guilty_job_fails(make_site, runner, most):
    if runner == "fair":  # It doesn't count a task's first start, and fails the job itself.
        site = make_site(runner, MAX_TIMEOUTS=most - 1)
        site.queue.hold_for(lambda: "celery")
    else:
        site = make_site(runner, MAX_TIMEOUTS=most)
    try:
        ids = site.enqueue("healthy", "a"), site.enqueue("exhaust memory", "b")
        restart_until_done(site)
    finally:
        site.queue.hold_for(None)
    assert [site.queue.find(one).status for one in ids] == ["completed", "failed"], site.log()


@runners("command", slow=["triggers", "worker"])
def test_new_guilty_jobs_cannot_fail_a_last_attempt(make_site, runner):
    site = make_site(runner, MAX_TIMEOUTS=2)
    healthy = suspect(site, "healthy", "a", 1)
    site.queue.pause("a")
    other = site.enqueue("wait", "b")
    worker = site.start_worker(slots=3)
    site.wait_for_starts(1)
    site.queue.engine.resume("a")
    site.until(lambda: site.queue.depth().leased == 2)
    time.sleep(2)  # It would have started by now.
    worker.kill()
    expire_leases(site)
    assert site.queue.engine.job(healthy).timeouts == 1

    site.queue.cancel(other)
    worker = site.start_worker(slots=3)
    site.wait_for_starts(2)
    site.enqueue("exhaust memory", "b")
    site.until((site.folder / "out of memory").exists)
    worker.kill()
    assert site.queue.find(healthy).status == "completed"


@runners("command", slow=["triggers"])
def test_a_crash_that_the_worker_survives_pauses_no_other_job(make_site, runner):
    site = make_site(runner, MAX_TIMEOUTS=3, LEASE_SECONDS=3)
    other = site.enqueue("wait", "a")
    site.start_worker(**{"processes" if runner == "command" else "slots": 2})
    site.wait_for_starts(1)
    crash = site.enqueue("crash", "b")
    # A paused worker would wait for the other job first.
    until(lambda: site.queue.engine.job(crash) is None, site.log, DRAIN_SECONDS)
    assert site.finish(other).timeouts == 0
