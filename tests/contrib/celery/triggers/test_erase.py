"""Erasing a tenant whose jobs wait for Celery's retry messages."""

import pytest

from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.mark.parametrize("store", ["redis", "postgres"])
def test_only_the_erased_tenants_retry_is_dropped(open_site, store):
    with open_site(store, "redis", {"plain": {}}) as site:
        queue, flag = site.queue("plain"), site.flag()
        erased = site.enqueue("plain", "erased", ["send retry slowly", str(flag)])
        site.enqueue("plain", "kept", ["send retry slowly", str(flag)], partition_key="b")
        site.worker("--concurrency", "2")
        site.heard("sending", count=2)

        erasure = queue.erase("a")
        assert (erasure.done, erasure.waiting, erasure.running) == (True, 1, ())
        flag.touch()
        site.heard("start", "kept", 1)
        until(lambda: site.warned(erased), "the retry message to be dropped")
        assert (site.starts("erased"), queue.find(erased)) == ([(0, 0)], None)


def test_a_running_job_with_a_long_lease_is_not_taken_for_a_retry(open_site):
    with open_site("redis", "redis", {"plain": {}}) as site:
        queue, job_id = site.queue("plain"), site.enqueue("plain", "running")
        queue.lease(1, lease_seconds=3600)
        erasure = queue.erase("a")
        assert (erasure.done, erasure.running) == (False, (job_id,))
