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

SQLITE = pytest.param(("sqlite", "prefork"), id="sqlite-prefork")
MARIADB = pytest.param(("mariadb", "prefork"), id="mariadb-prefork", marks=pytest.mark.slow)
REDIS = pytest.param(("redis", "prefork"), id="redis-prefork", marks=pytest.mark.slow)
POSTGRES = pytest.param(("postgres", "threads"), id="postgres-threads", marks=pytest.mark.slow)

with_prefork = pytest.mark.parametrize("site", [SQLITE, MARIADB, REDIS], indirect=True)
with_sql = pytest.mark.parametrize("site", [SQLITE, MARIADB, POSTGRES], indirect=True)


@pytest.fixture(scope="module", params=[SQLITE, MARIADB, REDIS, POSTGRES])
def site(request, open_site):  # noqa: F811
    """A site with a running worker, which the tests of one store and pool share."""
    store_name, pool = request.param
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("VTRR_TEST_DJANGO_TASKS", "1")
        with open_site(store_name, "redis", QUEUES) as site:
            site.worker("-c", "2", "-P", pool)
            yield site


@pytest.fixture
def queue(site):
    return site.queue("django")


@pytest.fixture
def limited_queue(site):
    return site.queue("django-limited")


@pytest.fixture
def counter(queue):
    """A query for the row that ``tasks.increment`` changes."""
    rows = QueueTotals.objects.using(queue.config.database).filter(queue="counter")
    rows.create(queue="counter")
    yield rows
    rows.delete()


def finished(result):
    until(lambda: result.refresh() or result.is_finished, "the task to finish")
    return result


def test_an_async_task_returns_its_value(queue):
    result = finished(on(queue, tasks.async_echo).enqueue(1))
    assert result.return_value == [[1], {}]


def test_a_task_that_exits_fails_without_a_retry(queue):
    result = finished(on(queue, tasks.misbehave).enqueue("exit"))
    assert [error.exception_class for error in result.errors] == [SystemExit]


def test_the_time_limit_of_a_queue_interrupts_a_task(limited_queue):
    result = finished(on(limited_queue, tasks.misbehave).enqueue("loop"))
    assert issubclass(result.errors[0].exception_class, SoftTimeLimitExceeded)


def test_a_task_may_have_a_longer_time_limit_than_its_queue(site, limited_queue, monkeypatch):
    previous = f"vtrr_queue.tasks.{limited_queue.name}"  # The triggers of 0.6.0 have this name.
    limited_queue.dispatcher.task()
    monkeypatch.setattr(limited_queue.dispatcher, "task", lambda: site.app.tasks[previous])
    result = on(limited_queue, tasks.limited, soft_time_limit=60).enqueue(1)
    assert finished(result).status == "SUCCESSFUL"


def test_a_task_fails_at_its_own_time_limit(queue):
    result = finished(on(queue, tasks.limited).enqueue(60))
    assert result.status == "FAILED"


@with_prefork
def test_a_task_runs_again_after_its_process_is_terminated(queue):
    result = finished(on(queue, tasks.terminate_once).enqueue())
    assert (result.status, result.attempts) == ("SUCCESSFUL", 2)


@with_sql
def test_an_atomic_task_that_returns_commits_its_writes(queue, counter):
    result = finished(on(queue, tasks.increment, atomic=True).enqueue(counter.db, "return"))
    assert (result.status, counter.get().leases) == ("SUCCESSFUL", 1)


@with_sql
def test_an_atomic_task_that_raises_rolls_back_its_writes(queue, counter):
    result = finished(on(queue, tasks.increment, atomic=True).enqueue(counter.db, "raise"))
    assert (result.status, counter.get().leases) == ("FAILED", 0)
