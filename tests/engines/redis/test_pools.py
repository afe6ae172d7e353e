"""Connection pool behavior that differs between versions of redis-py."""

import pytest

from tests.contract.jobs import job
from tests.engines.redis.test_client import DJANGO, DJANGO_REDIS, given
from tests.races.threads import together
from tests.races.waiting import until
from tests.redis_setups import send
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis.engine import RedisEngine

pytestmark = pytest.mark.redis_py_versions


@pytest.fixture(params=["URL", DJANGO, DJANGO_REDIS])
def engine(request, disposable_redis):
    if request.param == "URL":
        return RedisEngine("q", QueueConfig(options={"URL": disposable_redis.url()}))
    with given(backend=request.param, url=disposable_redis.url()):
        return RedisEngine("q", QueueConfig(options={"CACHE": "jobs"}))


@pytest.mark.extended
def test_150_concurrent_enqueues(disposable_redis, engine):
    started = []

    def enqueue():
        started.append(True)
        engine.enqueue([job("a")], {})

    def unpause():
        with disposable_redis.client() as client:
            until(lambda: len(started) == 150, "all threads")
            until(lambda: client.info()["blocked_clients"] >= 100, "100 connections")
            client.client_unpause()

    assert engine.waiting() == 0
    send(disposable_redis, "CLIENT", "PAUSE", 60_000, "WRITE")
    together(unpause, *[enqueue] * 150)
    assert engine.waiting() == 150


def test_a_closed_idle_connection_is_replaced(disposable_redis, engine):
    engine.enqueue([job("a")], {})
    assert send(disposable_redis, "CLIENT", "KILL", "TYPE", "normal")
    engine.enqueue([job("a")], {})
    assert engine.waiting() == 2
