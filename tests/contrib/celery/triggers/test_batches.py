"""Batches, progress and stopping under real Celery workers."""

import pytest

from tests.queues.batches.helpers import summary
from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.mark.parametrize(
    ("store_name", "pool"),
    [
        ("redis", "prefork"),
        pytest.param("sqlite", "threads", marks=pytest.mark.slow),
        pytest.param("postgres", "prefork", marks=pytest.mark.slow),
        pytest.param("mariadb", "threads", marks=pytest.mark.slow),
    ],
)
def test_a_cancelled_batch_stops_its_members_and_calls_back(open_site, store_name, pool):
    queues = {"always": {}, "async": {}, "plain": {"RECLAIM_INTERVAL": 3600}}
    with open_site(store_name, "redis", queues) as site:
        queue = site.queue("always")
        with queue.batch(then=site.tasks["plain"], partition_key="a") as batch:
            site.enqueue("always", "quick")
            site.enqueue("always", "later", delay=3600)
            reporting = site.enqueue("always", "reporting", ["report"])
            awaiting = site.enqueue("async", "awaiting", ["sleep", 600])
        retried = site.enqueue("plain", "retried", ["report and retry"])
        site.worker("--pool", pool, "--concurrency", "3")
        site.heard("start", "awaiting")
        assert until(lambda: queue.find(reporting).progress, "progress").percent == 50
        until(lambda: site.queue("plain").depth().scheduled, "the retry to wait in the queue")
        assert site.queue("plain").stop(retried) == "cancelled"
        until(lambda: queue.find_batch(batch.id).completed, "the quick job to end")

        queue.cancel_batch(batch.id)

        site.heard(
            "start", summary(batch.id, completed=1, failed=2, cancelled=1, outcome="cancelled")
        )
        assert site.end_of("always", reporting) == site.end_of("async", awaiting) == "JobStopped"
        assert (site.starts("reporting"), queue.find(reporting).progress.done) == ([(0, 0)], 2)
        site.heard("state", site.message_ids("reporting")[0], "FAILURE")


@pytest.mark.slow
def test_a_job_that_never_checks_is_stopped_in_its_retry_message(open_site):
    with open_site("redis", "redis", {"plain": {"RECLAIM_INTERVAL": 0.1}}) as site:
        job_id = site.enqueue("plain", "retrying", ["retry by message", 3])
        site.worker("--concurrency", "1")
        site.heard("attempt log", job_id)
        assert site.queue("plain").stop(job_id) == "requested"
        assert site.end_of("plain", job_id) == "JobStopped"
