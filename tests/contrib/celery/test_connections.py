"""Our own connections to the broker."""

import copy
import gc
import os

import kombu
import pytest
import redis
from celery import Celery

from tests.races.threads import together
from vtrr_django import ConfigurationError
from vtrr_django.checks.celery import check_celery_app
from vtrr_django.contrib.celery.broker import acquire_producer
from vtrr_django.contrib.celery.connections import new_connection


def make_app(url="memory://", **settings):
    app = Celery(broker=url, set_as_current=False, fixups=[])
    app.conf.update(settings)
    return app


def borrow(app):
    with acquire_producer(app) as producer:
        return producer.connection


@pytest.mark.parametrize(
    ("scheme", "given", "added"),
    [
        ("redis", {"socket_timeout": 9}, {"socket_connect_timeout": 3}),
        ("redis", {"socket_connect_timeout": 9}, {"socket_timeout": 3}),
        ("amqp", {"read_timeout": 9}, {"write_timeout": 3}),
        ("memory", {}, {}),
    ],
)
def test_the_projects_timeouts_take_precedence(scheme, given, added):
    app = make_app(f"{scheme}://broker.invalid", broker_transport_options=copy.deepcopy(given))
    assert new_connection(app).transport_options == given | added
    assert app.connection_for_write().transport_options == given


def test_the_apps_pool_is_not_used():
    app = make_app(broker_pool_limit=1)
    borrow(app)
    assert app._pool is None


def test_threads_stay_within_the_pool_limit():
    app = make_app(broker_pool_limit=1)
    assert {borrow(app)} == set(together(*[lambda: borrow(app)] * 8))


@pytest.mark.parametrize("limit", [0, None])
def test_without_a_pool_each_connection_is_closed(limit):
    assert not borrow(make_app(broker_pool_limit=limit)).connected


def test_a_new_broker_url_replaces_the_connections():
    app = make_app()
    old = borrow(app)
    app.conf.broker_url = "memory://other"
    assert borrow(app).hostname == "other"
    assert not old.connected


def test_connections_last_as_long_as_their_app():
    app = make_app()
    connection = borrow(app)
    app.close()
    assert borrow(app) is connection
    del app
    gc.collect()
    assert not connection.connected


@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_a_forked_process_leaves_its_parents_connections_alone():
    app = make_app(broker_pool_limit=1)
    inherited = borrow(app)
    if not (child := os.fork()):
        try:
            os._exit(borrow(app) is inherited or not inherited.connected)
        finally:
            os._exit(2)
    assert os.waitpid(child, 0)[1] == 0


def test_a_redis_py_that_celery_refuses_is_reported(monkeypatch, settings):
    app = make_app("redis://broker.invalid")
    settings.VTRR = {"QUEUES": {"q": {"CELERY_QUEUE": "q"}}}
    monkeypatch.setattr("vtrr_django.contrib.celery.inspect.current_app", lambda: app)
    monkeypatch.setattr(redis, "VERSION", (5, 2, 1))
    monkeypatch.setattr(kombu, "VERSION", (5, 6, 0))
    assert list(check_celery_app()) == []
    monkeypatch.setattr(kombu, "VERSION", (5, 7, 0))
    [message] = check_celery_app()
    assert message.id == "vtrr.E015"
    assert "pip install 'redis>=6.1'" in message.msg
    with pytest.raises(ConfigurationError, match="pip install"):
        borrow(app)
