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


@pytest.fixture
def server(disposable_redis):
    return disposable_redis


@pytest.fixture(params=["URL", DJANGO, DJANGO_REDIS])
def engine(request, server):
    if request.param == "URL":
        return RedisEngine("q", QueueConfig(options={"URL": server.url()}))
    with given(backend=request.param, url=server.url()):
        return RedisEngine("q", QueueConfig(options={"CACHE": "jobs"}))


def test_150_concurrent_enqueues(server, engine):
    started = []

    def enqueue():
        started.append(True)
        engine.enqueue([job("a")], {})

    def unpause():
        with server.client() as client:
            until(lambda: len(started) == 150, "all threads")
            until(lambda: client.info()["blocked_clients"] >= 100, "100 connections")
            client.client_unpause()

    assert engine.waiting() == 0
    send(server, "CLIENT", "PAUSE", 60_000, "WRITE")
    together(unpause, *[enqueue] * 150)
    assert engine.waiting() == 150


def test_a_closed_idle_connection_is_replaced(server, engine):
    engine.enqueue([job("a")], {})
    assert send(server, "CLIENT", "KILL", "TYPE", "normal")
    engine.enqueue([job("a")], {})
    assert engine.waiting() == 2
