"""A job doesn't inherit the logging context of the request or job that sent its trigger."""

import pytest
from celery.signals import before_task_publish
from django_structlog.celery.receivers import CeleryReceiver
from structlog.contextvars import bound_contextvars

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

QUEUES = {"plain": {"MAX_CONCURRENCY": 2}, "drain": {"MAX_CONCURRENCY": 2, "DRAIN_SECONDS": 600}}


@pytest.fixture
def django_structlog(monkeypatch):
    monkeypatch.setenv("VTRR_TEST_STRUCTLOG", "1")
    receiver = CeleryReceiver().receiver_before_task_publish
    before_task_publish.connect(receiver)
    yield
    before_task_publish.disconnect(receiver)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("store_name", "broker", "pool"),
    [
        ("redis", "redis", "prefork"),
        pytest.param("postgres", "rabbitmq", "threads", marks=pytest.mark.slow),
    ],
)
def test_jobs_do_not_log_other_users(open_site, django_structlog, store_name, broker, pool):
    with open_site(store_name, broker, QUEUES) as site:
        for user in range(1, 6):
            with bound_contextvars(user_id=user):
                for queue in QUEUES:
                    site.enqueue(queue, f"user {user}", ["structlog"], partition_key=user)
        site.worker("-P", pool, "-c", "1", "--prefetch-multiplier", "100")
        assert site.heard("structlog", count=20) == [(True, None, True)] * 20
