"""Django's tasks under a real ``celery worker``."""

import pytest

from tests.backend import tasks
from tests.backend.helpers import on
from tests.contrib.celery.conftest import _django_db_helper, open_site  # noqa: F401 - fixtures
from tests.races.waiting import until
from vtrr_django import SoftTimeLimitExceeded
from vtrr_django.models import QueueTotals

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]

QUEUES = {
    "django": {
        "RETRY": {"max_retries": 1, "base_delay": 0},
        "LEASE_SECONDS": 2,
        "RECLAIM_INTERVAL": 0.25,
    },
    "django-limited": {"SOFT_TIME_LIMIT": 0.5},
}


@pytest.mark.parametrize(
    ("store_name", "pool"),
    [
        ("sqlite", "prefork"),
        *(
            pytest.param(*case, marks=pytest.mark.slow)
            for case in (("redis", "prefork"), ("postgres", "threads"), ("mariadb", "prefork"))
        ),
    ],
)
def test_tasks_run_on_celery(open_site, monkeypatch, store_name, pool):  # noqa: F811
    monkeypatch.setenv("VTRR_TEST_DJANGO_TASKS", "1")
    with open_site(store_name, "redis", QUEUES) as site:
        queue = site.queue("django")
        results = {
            "async": on(queue, tasks.async_echo).enqueue(1),
            "exit": on(queue, tasks.misbehave).enqueue("exit"),
            "slow": on(site.queue("django-limited"), tasks.misbehave).enqueue("loop"),
        }
        # Celery must not apply the queue's limit to a task that has its own.
        limited = site.queue("django-limited")
        with monkeypatch.context() as patch:  # Its trigger may come from an unaware process.
            patch.setattr("vtrr_django.backend.backend.own_limits", lambda task: None)
            results["longer"] = on(limited, tasks.limited, soft_time_limit=60).enqueue(1)
        results["shorter"] = on(queue, tasks.limited).enqueue(60)
        if pool == "prefork":
            results["terminated"] = on(queue, tasks.terminate_once).enqueue()
        if store_name != "redis":
            rows = QueueTotals.objects.using(queue.config.database).filter(queue="counter")
            rows.create(queue="counter")
            for then in ("return", "raise"):
                results[then] = on(queue, tasks.increment, atomic=True).enqueue(rows.db, then)
        site.worker("-c", "2", "-P", pool)
        for name, result in results.items():
            until(lambda result=result: result.refresh() or result.is_finished, name)

        assert results["async"].return_value == [[1], {}]
        assert [error.exception_class for error in results["exit"].errors] == [SystemExit]
        assert issubclass(results["slow"].errors[0].exception_class, SoftTimeLimitExceeded)
        assert [results[name].status for name in ("longer", "shorter")] == ["SUCCESSFUL", "FAILED"]
        if pool == "prefork":
            assert (results["terminated"].status, results["terminated"].attempts) == (
                "SUCCESSFUL",
                2,
            )
        if store_name != "redis":
            assert (results["raise"].status, rows.get().leases) == ("FAILED", 1)
