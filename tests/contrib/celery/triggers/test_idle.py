"""A Celery worker maintains its queues without beat, and without having received a trigger."""

import sys

import pytest

from tests.races.waiting import until

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.mark.parametrize(
    "pool", ["prefork", *(pytest.param(one, marks=pytest.mark.slow) for one in ("threads", "solo"))]
)
def test_an_idle_worker_replaces_lost_triggers_and_fires_schedules(open_site, pool):
    queues = {"plain": {"RECLAIM_INTERVAL": 0.2}, "scheduled": {"RECLAIM_INTERVAL": 3600}}
    with open_site("redis", "redis", queues) as site:
        site.enqueue("plain", "lost")
        site.purge_triggers("plain")
        site.queue("scheduled").schedules["yearly"].run_now()
        site.worker("--pool", pool, "--concurrency", "2")
        site.heard("start", "lost")
        site.heard("start", "yearly", count=2)
        until(lambda: site.queue("scheduled").stats()["completed"] == 2, "both jobs to end")
        if pool == "prefork" and sys.platform == "linux":
            assert min(site.heard("pipe")) > (110_000,)  # A failure's result is about this large.


@pytest.mark.slow
def test_a_process_that_is_being_replaced_finishes_its_run(open_site):
    with open_site("redis", "redis", {"sleepy": {}}) as site:
        site.enqueue("sleepy", "the last task")
        site.queue("sleepy").schedules["s"].run_now()
        site.worker("--concurrency", "1", "--max-tasks-per-child", "1")
        site.heard("start", "s")
        assert site.journal.said("log") == []
