"""Real workers run the jobs that Redis has lost, and those that were saved during an outage."""

import pytest

from vtrr_django.models import JobRecord


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("runner", ["celery", "vtrr_worker"])
def test_a_worker_sends_them_when_redis_is_back(make_site, runner):
    site = make_site(runner, uploads={"RECLAIM_INTERVAL": 1, "LEASE_SECONDS": 3})
    site.enqueue("pass", "A")
    site.redis.kill()
    site.redis.start()
    site.worker()
    site.wait_for_ends("A")
    site.until(lambda: not JobRecord.objects.using("postgres").exists())
    site.redis.kill()
    site.enqueue("pass", "BC")
    site.redis.start()
    site.wait_for_ends("BC")
    assert site.starts() == list("ABC")
