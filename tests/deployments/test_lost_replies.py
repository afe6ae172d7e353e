"""The store saves an outcome, but its reply doesn't reach the worker."""

import pytest

from tests.relay import Link

pytestmark = pytest.mark.extended

COMMIT = ("vtrr_django_completedjob", "COMMIT")


def lose_reply(site, task, *requests):
    job_id, relay = site.enqueue(task), site.relay()
    worker = site.start_worker(relay)
    site.wait_for_starts(1)
    lost = relay.trap(*(requests or [job_id]), action=Link.cut)
    assert site.finish(job_id).status == "completed"
    site.until(lost.is_set)
    worker.terminate()
    assert "1 job run: 1 succeeded." in worker.end().out
    assert "discarded" not in site.log()


@pytest.mark.stores("postgres", "redis", slow=["mariadb"])
def test_the_job_is_reported_as_completed(make_site, store):
    site = make_site("worker")
    lose_reply(site, "wait", *(COMMIT if store.name == "mariadb" else ()))
    assert [event["status"] for event in site.events("finished")] == ["completed"]


@pytest.mark.stores("postgres", slow=["mariadb"])
def test_an_atomic_job_is_reported_as_completed(make_site):
    site = make_site("worker")
    lose_reply(site, "atomic", *COMMIT)
    assert [event["status"] for event in site.events("finished")] == ["completed"]


@pytest.mark.stores("sqlite")
def test_a_remote_worker_counts_a_success(make_site):
    lose_reply(make_site("remote"), "wait", '"ack"')


@pytest.mark.stores("postgres", "mariadb")
def test_the_jobs_of_an_unanswered_lease_are_released_instead_of_extended(make_site, store):
    site = make_site("worker", LEASE_SECONDS=3600, PARTITION_LIMIT=1)
    running, relay = site.enqueue(tenant="b"), site.relay()
    site.start_worker(relay, slots=2)
    site.wait_for_starts(1)
    if store.name == "postgres":
        lost = relay.trap("finish_and_lease", reply='"jobs" : [[', action=Link.cut)
    else:
        lost = relay.trap("claimed_by = '", "COMMIT", action=Link.cut)
    job_id = site.enqueue()
    site.wait_for_starts(2)
    assert lost.is_set()
    assert [site.finish(one).timeouts for one in (job_id, running)] == [0, 0]
    assert len(site.events("started")) == 2
