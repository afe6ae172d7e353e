"""Celery's cold and soft shutdowns end running tasks, which is not those jobs' fault."""

import signal

import pytest

from vtrr_django.domain.job import Renewal

pytestmark = pytest.mark.stores("sqlite")


def running_job(site):
    site.until(site.starts)
    return site.queue.jobs("leased").jobs[0].id


def after_its_lease(site, job_id):
    for token in site.queue.engine.lease_tokens([job_id]).values():
        site.queue.engine.renew([Renewal(job_id=job_id, token=token)], lease_seconds=0)
    site.queue.reclaim()
    job = site.queue.find(job_id)
    return job.status, job.timeouts, job.delivery_count


@pytest.mark.parametrize(
    ("queue", "pool", "soft_seconds"),
    [
        ("uploads", "prefork", 0),
        ("uploads", "prefork", 1),
        ("fair", "prefork", 0),
        pytest.param("uploads", "solo", 0, marks=pytest.mark.slow),
        pytest.param("uploads", "gevent", 0, marks=pytest.mark.slow),
        pytest.param("fair", "gevent", 0, marks=pytest.mark.slow),
    ],
)
def test_a_cold_shutdown_is_not_a_crash(make_site, queue, pool, soft_seconds):
    site = make_site("celery", **{queue: {"MAX_TIMEOUTS": 1}})
    site.settings["CELERY_WORKER_SOFT_SHUTDOWN_TIMEOUT"] = soft_seconds
    site.enqueue("wait", ["long"])
    worker = site.worker("-P", pool, env={"REMAP_SIGTERM": "SIGQUIT"}, fresh=True)
    job_id = running_job(site)
    worker.terminate()
    assert "worker crash" not in worker.end().err
    assert after_its_lease(site, job_id) == ("waiting", 0, 0)


@pytest.mark.parametrize("pool", ["prefork", pytest.param("threads", marks=pytest.mark.slow)])
def test_a_kill_during_a_soft_shutdown_is_not_a_crash(make_site, pool):
    site = make_site("celery", uploads={"MAX_TIMEOUTS": 1})
    site.settings["CELERY_WORKER_SOFT_SHUTDOWN_TIMEOUT"] = 600
    site.enqueue("wait", ["long"])
    with site.worker("-P", pool, "-lDEBUG") as worker:
        job_id = running_job(site)
        worker.signal(signal.SIGQUIT)
        site.until(lambda: "Recorded the shutdown" in worker.err)
    assert after_its_lease(site, job_id) == ("waiting", 0, 0)
