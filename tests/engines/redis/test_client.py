"""The way to Redis: what settings lead to, and what is said of those that lead nowhere."""

import os
import re
import sys
import warnings
from typing import Any

import pytest
import redis
from django.core.cache import caches
from django.test import override_settings

from tests import services
from tests.races.threads import together
from vtrr_django import ConfigurationError
from vtrr_django.engines.redis.client import connect

URL = services.SERVICES["redis"].url("redis")

DJANGO_REDIS = "django_redis.cache.RedisCache"
DJANGO = "django.core.cache.backends.redis.RedisCache"
LOCMEM = "django.core.cache.backends.locmem.LocMemCache"


def given(alias: str = "jobs", backend: str = DJANGO_REDIS, url: Any = URL, **options: Any) -> Any:
    """Return settings with one more cache; options are in small letters."""
    more = {key.upper(): value for key, value in options.items()}
    cache = {"BACKEND": backend, "LOCATION": url, "OPTIONS": more}
    return override_settings(CACHES={"default": {"BACKEND": LOCMEM}, alias: cache})


def refused(**options: Any) -> str:
    with pytest.raises(ConfigurationError) as caught:
        connect(options, "q")
    assert re.search(r"QUEUES\W+q\b", str(caught.value))
    return str(caught.value)


def timeouts(client: Any) -> dict[str, Any]:
    kwargs = client.connection_pool.connection_kwargs
    names = ("socket_timeout", "socket_connect_timeout", "health_check_interval")
    return {name: kwargs.get(name) for name in names}


# -- which of the two --------------------------------------------------------------


@pytest.mark.parametrize(
    "options", [{}, {"CACHE": None, "URL": None}, {"CACHE": "jobs", "URL": URL}]
)
def test_exactly_one_of_cache_and_url_is_required(options):
    message = refused(**options)
    assert "CACHE" in message
    assert "URL" in message


# -- URL ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("url", "got"),
    [
        ("localhost:6379", "redis://"),
        ("http://u:secret@localhost", "redis://"),
        ("redis+sentinel://u:secret@localhost", "CACHE"),
        ("redis://u:secret@localhost:many/0", "host:port"),
        ("redis://localhost?socket_timeout=long", "query string"),
    ],
)
def test_a_url_that_leads_nowhere(url, got):
    message = refused(URL=url)
    assert "URL" in message
    assert got in message
    assert "secret" not in message


def test_timeouts_are_bounded_and_the_url_may_say_otherwise():
    assert timeouts(connect({"URL": "redis://h"})) == {
        "socket_timeout": 5,
        "socket_connect_timeout": 3,
        "health_check_interval": None,
    }
    query = "socket_timeout=0.5&socket_connect_timeout=7&health_check_interval=9"
    assert timeouts(connect({"URL": f"redis://h?{query}"})) == {
        "socket_timeout": 0.5,
        "socket_connect_timeout": 7,
        "health_check_interval": 9,
    }


def test_tls():
    pool = connect({"URL": "rediss://h"}).connection_pool
    assert issubclass(pool.connection_class, redis.SSLConnection)
    assert pool.connection_kwargs["socket_timeout"] == 5


@pytest.mark.parametrize(
    ("way", "query"), [("tcp", ""), ("tcp", "protocol=2"), ("unix", "protocol=3")]
)
def test_a_server_is_reached(own_redis, way, query):
    server = own_redis({"requirepass": "p@ss:word"})
    url = server.url(3)
    if way == "unix":
        url = f"unix://:p%40ss%3Aword@{server.socket}?db=3"
    client = connect({"URL": f"{url}{'&' if '?' in url else '?'}{query}" if query else url})
    assert client.eval("return {KEYS[1], ARGV[1]}", 1, "k", "v") == [b"k", b"v"]
    assert client.client_info()["db"] == 3


def test_who_is_refused_hears_it_at_once_and_who_comes_back_is_found_again(disposable_redis):
    client = connect({"URL": disposable_redis.url()})
    for end in (disposable_redis.kill, disposable_redis.stop):
        client.ping()
        end()
        with pytest.raises(redis.ConnectionError):
            client.ping()
        disposable_redis.start()
        assert client.ping()
    client.ping()
    disposable_redis.stop()
    disposable_redis.start()
    assert client.ping(), "a connection the server has closed is replaced"
    disposable_redis.client().client_kill_filter(_type="normal", skipme=False)
    assert client.ping()


@pytest.mark.parametrize("protocol", [2, 3])
def test_a_command_whose_answer_got_lost_is_not_repeated(disposable_redis, protocol):
    client = connect({"URL": f"{disposable_redis.url()}?socket_timeout=0.2&protocol={protocol}"})
    client.incr("n")
    disposable_redis.freeze()
    with pytest.raises(redis.TimeoutError):
        client.incr("n")
    disposable_redis.thaw()
    assert client.incr("n") == 3


# -- CACHE -------------------------------------------------------------------------


def test_an_unknown_alias():
    with given("jobs"):
        message = refused(CACHE="job")
        assert "'job'" in message
        assert "'jobs'" in message
        assert "CACHES" in refused(CACHE="elsewhere")


def test_a_cache_over_several_servers():
    with given(client_class="django_redis.client.ShardClient", url=[URL, URL]):
        assert "CACHE" in refused(CACHE="jobs")


def test_without_django_redis(monkeypatch):
    for name in [name for name in sys.modules if name.partition(".")[0] == "django_redis"]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "django_redis", None)
    with given():
        message = refused(CACHE="jobs")
    assert "jobs" in message
    assert "[redis]" in message


@pytest.mark.parametrize("backend", [DJANGO_REDIS, DJANGO])
@pytest.mark.parametrize("query", ["", "?protocol=2", "?protocol=3"])
def test_a_cache_leads_to_its_server(disposable_redis, backend, query):
    with given(backend=backend, url=f"{disposable_redis.url(2)}{query}"):
        client = connect({"CACHE": "jobs"})
        assert client.set("k", "v")
        assert client.client_info()["db"] == 2


def test_replicas_are_not_written_to(own_redis):
    primary, replica = own_redis(), own_redis()
    with given(url=[primary.url(), replica.url()]):
        client = connect({"CACHE": "jobs"})
        assert {client.connection_pool.connection_kwargs["port"] for _ in range(5)} == {
            primary.port
        }


def test_sentinel(own_redis):
    server = own_redis()
    sentinel = own_redis(sentinel_of=server)
    with (
        given(
            url=f"redis://{sentinel.SENTINEL_NAME}/5",
            client_class="django_redis.client.SentinelClient",
            connection_factory="django_redis.pool.SentinelConnectionFactory",
            sentinels=[("127.0.0.1", sentinel.port)],
        ),
        override_settings(
            DJANGO_REDIS_CONNECTION_FACTORY="django_redis.pool.SentinelConnectionFactory"
        ),
    ):
        client = connect({"CACHE": "jobs"})
        assert client.set("k", "v")
        assert client.client_info()["db"] == 5
    assert server.client().info("keyspace")["db5"]["keys"] == 1


# -- one client --------------------------------------------------------------------


def test_it_is_one_per_process_and_setting():
    found = together(*[lambda: connect({"URL": "redis://h/1"}, "a")] * 8)
    assert len({id(client) for client in found}) == 1
    assert connect({"URL": "redis://h/1", "HASH_TAG": True}, "b") is found[0]
    assert connect({"URL": "redis://h/2"}) is not found[0]


def test_other_caches_lead_to_other_clients():
    with given(url="redis://one"):
        one = connect({"CACHE": "jobs"})
        assert connect({"CACHE": "jobs"}) is one
        caches["jobs"].close()
        assert connect({"CACHE": "jobs"}) is one
    with given(url="redis://two"):
        two = connect({"CACHE": "jobs"})
    hosts = [client.connection_pool.connection_kwargs["host"] for client in (one, two)]
    assert hosts == ["one", "two"]


def test_a_forked_process_has_connections_of_its_own(disposable_redis):
    client = connect({"URL": disposable_redis.url()})
    mine = client.client_id()
    with warnings.catch_warnings():
        warnings.simplefilter("ignore", DeprecationWarning)  # the other threads stay behind
        child = os.fork()
    if child == 0:
        try:
            os._exit(0 if client.client_id() != mine else 1)
        finally:
            os._exit(2)
    _, status = os.waitpid(child, 0)
    assert os.waitstatus_to_exitcode(status) == 0
    assert client.client_id() == mine
