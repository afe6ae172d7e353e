"""A deployment sends SIGTERM, and then SIGKILL while long jobs are still running."""

import os
import signal

import pytest

from tests.deployments.site import runners

pytestmark = [pytest.mark.extended, pytest.mark.stores("sqlite", slow=["redis"])]


def deploy(site):
    starts = len(site.events("started"))
    with site.start_worker() as worker:
        site.wait_for_starts(starts + 1)
        worker.terminate()
        worker.wait_for("Recorded the shutdown")
    site.store.advance(site.queue.name, 3600)
    site.queue.reclaim()


@runners("command", "triggers", "remote", slow=["worker"])
def test_a_kill_during_shutdown_is_not_a_timeout(make_site, runner):
    site = make_site(runner, MAX_TIMEOUTS=1, HEARTBEAT=runner != "command")
    job_id = site.enqueue()
    deploy(site)
    job = site.queue.find(job_id)
    assert (job.status, job.timeouts) == ("waiting", 0)


def test_an_acks_late_task_keeps_its_starts(make_site):
    site = make_site("fair", MAX_TIMEOUTS=2)
    job_id = site.enqueue()
    site.queue.lease(1, "crashed")  # Starts are only counted after a crash.
    site.store.lapse(site.queue.name, "crashed")
    deploy(site)
    job = site.queue.find(job_id)
    assert (job.status, job.timeouts, job.delivery_count) == ("waiting", 1, 0)


@pytest.mark.slow
def test_a_plain_celery_task_does_not_start_again(make_site):
    site = make_site("fair")
    job_id = site.enqueue("plain")
    deploy(site)
    site.start_worker()
    assert site.finish(job_id).status == "failed"
    assert len(site.events("started")) == 1


@runners("fair", "triggers")
def test_sigterm_may_also_reach_celerys_pool(make_site, runner):
    site = make_site(runner, MAX_TIMEOUTS=1)
    job_id = site.enqueue()
    with site.start_worker() as worker:
        site.wait_for_starts(1)
        os.killpg(worker.pid, signal.SIGTERM)  # As systemd does by default.
        worker.end()
    site.store.advance(site.queue.name, 3600)
    site.queue.reclaim()
    job = site.queue.find(job_id)
    assert (job.status, job.timeouts, job.delivery_count) == ("waiting", 0, 0)
