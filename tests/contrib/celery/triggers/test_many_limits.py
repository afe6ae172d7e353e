"""Time limits on a queue with several tasks, in cases that need a worker of their own."""

from importlib.util import find_spec

import pytest

from tests.contrib.celery.triggers.test_many_tasks import MANY, RETRY, put
from tests.contrib.celery.triggers.test_workers import OK, RETRIED, SOFT
from tests.races.waiting import until
from vtrr_django.domain.job import LEASE_TIMEOUT

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


def test_a_task_that_is_registered_after_the_worker_started(open_site):
    with open_site("sqlite", "redis", {"hard-single": {}}) as site:
        site.worker("-c", "1", *MANY)
        site.end_of("hard-single", site.enqueue("hard-single", "a", ["declare", "hard-single"]))
        job = put(site, "hard-single", "late", RETRY, ["sleep", 2.5])
        assert site.end_of("hard-single", job) == OK
        assert site.starts(job) == RETRIED


@pytest.mark.parametrize(
    "pool",
    ["prefork", "threads", "solo", "gevent", pytest.param("eventlet", marks=pytest.mark.slow)],
)
def test_the_workers_limits_apply_only_to_tasks_without_their_own(open_site, pool):
    if pool == "eventlet" and find_spec(pool) is None:
        pytest.skip(f"{pool} is not installed.")
    with open_site("redis", "redis", {"plain": {}}) as site:
        limits = ("--soft-time-limit", "0.5", "--time-limit", "1.5")
        site.worker("-P", pool, "-c", "4", "--prefetch-multiplier", "100", *limits, *MANY)
        slow = ["sleep", 2]
        jobs = [
            put(site, "plain", "bare", slow),
            put(site, "plain", "short", slow),
            put(site, "plain", "long", slow),
            put(site, "plain", "long", ["retry with a header"], slow),
        ]
        assert [site.end_of("plain", job) for job in jobs] == [SOFT, SOFT, OK, OK]


def test_forty_tasks_have_their_own_hard_limits(open_site):
    queue = "plain-killers"
    with open_site("redis", "redis", {queue: {"LEASE_SECONDS": 3, "MAX_TIMEOUTS": 1}}) as site:
        site.worker("-c", "4", *MANY)
        jobs = [put(site, queue, n, ["sleep", 1], tenant=n) for n in range(40)]

        def ended():
            site.queue(queue).reclaim_and_dispatch()
            found = [site.queue(queue).find(job) for job in jobs]
            return all(job.finished_at for job in found) and found

        errors = [job.error_class for job in until(ended, "all jobs to end")]
        assert errors == [LEASE_TIMEOUT, ""] * 20
