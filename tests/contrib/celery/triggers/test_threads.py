"""The tests of ``test_workers.py`` under Celery's thread pool."""

import pytest

from tests.contrib.celery.triggers.test_workers import (
    END,
    FAIL,
    OK,
    ONCE,
    RETRIED,
    RETRIED_TWICE,
    AnyPool,
    ConcurrentPool,
    SingleProcessPool,
    check,
)

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")


@pytest.mark.extended
class TestThreadsOnRedis(AnyPool, ConcurrentPool, SingleProcessPool):
    deployment = "redis", "redis", "threads"

    @pytest.mark.parametrize(("queue", "attempts"), [("auto", RETRIED_TWICE), ("autonever", ONCE)])
    def test_max_retries_of_one_job_does_not_apply_to_other_threads(self, site, queue, attempts):
        flag, label = site.flag(), f"{queue} sending"
        job_id = site.enqueue(queue, label, ["send retry slowly", str(flag)], END)
        site.heard("sending", label)
        check(site, (queue, [FAIL], attempts, "Wanted"))
        flag.touch()
        assert site.end_of(queue, job_id) == OK
        assert site.starts(label) == RETRIED
