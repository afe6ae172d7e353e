"""Real workers send the jobs that ``RELIABLE_ENQUEUE`` has saved during an outage."""

import pytest


@pytest.mark.stores("postgres")
@pytest.mark.parametrize("runner", ["celery", "vtrr_worker"])
def test_an_idle_worker_sends_them_when_redis_is_back(make_site, runner):
    site = make_site(runner, uploads={"RECLAIM_INTERVAL": 1})
    site.worker()
    site.enqueue("pass", "A")
    site.wait_for_ends("A")
    site.redis.kill()
    site.enqueue("pass", "BC")
    site.redis.start()
    site.wait_for_ends("BC")
    assert site.starts() == list("ABC")
