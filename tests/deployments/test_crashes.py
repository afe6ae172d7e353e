"""What a project learns when a job crashes its process."""

import pytest

from tests.deployments.site import runners

pytestmark = [pytest.mark.extended, pytest.mark.stores("redis", slow=["sqlite"])]


@runners("command", slow=["triggers"])
def test_a_job_that_fails_by_crashing_sends_job_finished(make_site, runner):
    site = make_site(runner, MAX_TIMEOUTS=1, LEASE_SECONDS=3)
    job_id = site.enqueue("crash", weight=7)
    worker = site.start_worker()
    job = site.finish(job_id)
    worker.wait_for("It reached MAX_TIMEOUTS")
    worker.terminate()
    worker.end()
    assert site.events("finished") == [
        {
            "job_id": job_id,
            "task_name": "crash",
            "partition_key": "a",
            "status": "failed",
            "reason": job.reason,
            "error_class": "vtrr_django.LeaseTimeout",
            "worker_id": job.worker_id,
            "runtime": None,
            "weight": 7,
        }
    ]
