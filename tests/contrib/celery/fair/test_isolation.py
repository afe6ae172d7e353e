"""A task's language, time zone and context variables end with it, on real workers."""

import pytest
from billiard.exceptions import WorkerLostError

from tests.contrib.celery.fair.project import state
from tests.contrib.celery.fair.site import outcome
from vtrr_django import tenant

pytestmark = [pytest.mark.extended, pytest.mark.django_db(transaction=True, databases="__all__")]


@pytest.fixture(scope="module", params=["prefork", "solo", "threads", "gevent"])
def pool(request):
    return request.param


@pytest.fixture(scope="module")
def site(open_site, pool):
    with open_site("redis", "redis") as site:
        site.concurrency = 1
        site.start_worker(pool, "--include", state.__name__)
        yield site


@pytest.fixture
def initial(settings, pool):
    """Celery only sends ``worker_process_init`` in the prefork and solo pools."""
    region, precision = ("eu", 10) if pool in ("prefork", "solo") else ("none", 28)
    return [settings.LANGUAGE_CODE, settings.TIME_ZONE, "none", region, precision]


@pytest.mark.parametrize(
    ("sender", "queue"),
    [("acme", "main"), ("acme", "plain"), (None, "plain")],
    ids=["job", "message", "message without a tenant"],
)
def test_the_next_task_gets_the_state_of_the_process(site, initial, sender, queue):
    with tenant(sender):
        assert outcome(state.localize.apply_async(queue=site.plan.celery_queue(queue))) is None
    assert outcome(state.report.delay()) == initial


def test_an_errback_in_the_main_process_does_not_change_new_processes(site, pool, initial):
    if pool != "prefork":
        pytest.skip("The crash would end the worker.")
    for _ in range(2):  # The first crash's replacement may be forked before its errback runs.
        result = state.localize.apply_async(
            (), {"crash": True}, link_error=state.localize_errback.s()
        )
        assert isinstance(outcome(result), WorkerLostError)
    assert outcome(state.report.delay()) == initial


def test_tasks_share_their_threads_cache_and_database_connection(site, pool):
    if pool == "gevent":
        pytest.skip("Celery starts a greenlet for each task.")
    first, second = (outcome(state.identify_connections.delay()) for _ in range(2))
    assert first == second
