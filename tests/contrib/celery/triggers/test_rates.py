"""Rate limits under Celery. Nothing but our triggers starts jobs, because reclaim is hourly."""

from types import SimpleNamespace

import pytest
from celery.app.task import Context

from vtrr_django.contrib.celery.broker import WAKEUP
from vtrr_django.contrib.celery.triggers.runner import TASK
from vtrr_django.contrib.celery.triggers.wakeups import WakeupTriggers
from vtrr_django.domain.leasing.request import (
    Wait,
)

pytestmark = pytest.mark.django_db(transaction=True, databases="__all__")

LIMITS = {
    "plain": {},
    "unused": {},
    "tenant": {"PARTITION_RATE": "20/s burst 1"},
    "queue": {"RATE": "20/s burst 1"},
}


@pytest.fixture(
    scope="module",
    params=["redis-redis", pytest.param("postgres-rabbitmq", marks=pytest.mark.slow)],
)
def site(request, open_site):
    queues = {name: {"RECLAIM_INTERVAL": 3600, **more} for name, more in LIMITS.items()}
    with open_site(*request.param.split("-"), queues) as site:
        site.worker("--pool", "threads", "--concurrency", "8")
        yield site


@pytest.mark.extended
@pytest.mark.parametrize("queue", ["plain", "tenant", "queue"])
def test_jobs_start_when_they_may_while_earlier_ones_are_still_running(site, queue):
    flag = site.flag()
    site.queue(queue).throttle(0.3)
    ids = [site.enqueue(queue, f"{queue} at once", ["wait", str(flag)]) for _ in range(3)]
    try:
        site.heard("start", f"{queue} at once", count=3)
    finally:
        flag.touch()
    assert {site.end_of(queue, job_id) for job_id in ids} == {"completed"}


def test_processes_share_one_wakeup_unless_they_need_an_earlier_one(site, monkeypatch):
    queue, sent = site.queue("unused"), []
    monkeypatch.setattr(queue.dispatcher, "send_later", lambda _, wakeup: not sent.append(wakeup))

    def lease(seconds, **headers):
        token = TASK.set(SimpleNamespace(request=Context(headers)))
        WakeupTriggers(queue).on_wait(Wait(seconds))
        TASK.reset(token)
        return len(sent)

    assert [lease(50), lease(50), lease(55), lease(20)] == [1, 1, 1, 2]
    assert lease(20, **{WAKEUP: sent[0]}) == 2
    assert lease(20, **{WAKEUP: sent[1]}) == 3  # It arrived early.
