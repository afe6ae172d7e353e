"""The system checks of queues in Redis: what each finds, and that they are quiet otherwise."""

from __future__ import annotations

import sys
from typing import Any

import pytest
from django.core.checks import CheckMessage, run_checks
from django.core.management import call_command
from django.test import override_settings

from tests.engines.redis.test_client import LOCMEM, given
from tests.races.waiting import until
from tests.redis_setups import FAST_SYNC, send, wait_for_replica
from vtrr_django.engines.redis import checks

pytestmark = pytest.mark.redis_py_versions

QUIET = {"socket_timeout": 5}


def found(*, deploy: bool = False, **options: Any) -> list[CheckMessage]:
    """Run the checks of this app on one queue, which by default depends on Redis alone."""
    queue = {"ENGINE": "redis", "RELIABLE_ENQUEUE": False, **options}
    with override_settings(VTRR={"QUEUES": {"q": queue}}):
        messages = run_checks(tags=["vtrr"], include_deployment_checks=deploy)
    for message in messages:
        assert message.hint
        assert str(message.obj).startswith("settings.VTRR['QUEUES']['q']")
    return messages


def ids(**options: Any) -> list[str]:
    return [str(message.id) for message in found(**options)]


def test_nothing_is_wrong():
    assert found(URL="redis://h/1") == []
    with given(url="redis://h/1", **QUIET):
        assert found(CACHE="jobs") == []


@pytest.mark.parametrize(
    "options",
    [{}, {"URL": "redis://h", "CACHE": "jobs"}, {"URL": "h:6379"}, {"CACHE": "job"}],
)
def test_e012_no_way_to_a_server(options):
    with given(**QUIET):
        (message,) = found(**options)
    assert message.id == "vtrr.E012"


def test_e012_a_cache_that_is_not_in_redis():
    with given(backend=LOCMEM, url=""):
        (message,) = found(CACHE="jobs")
    assert message.id == "vtrr.E012"
    assert LOCMEM in message.msg


def test_e003_without_redis_py(monkeypatch):
    for name in [name for name in sys.modules if name.startswith("vtrr_django.engines.redis")]:
        monkeypatch.delitem(sys.modules, name)
    monkeypatch.setitem(sys.modules, "redis", None)
    (message,) = found(URL="redis://h")
    assert message.id == "vtrr.E003"
    assert "[redis]" in message.msg


@pytest.mark.parametrize("host", ["127.0.0.1", "[::1]", "LocalHost.", "0.0.0.0"])  # noqa: S104
def test_w008_other_names_for_localhost(host):
    with given("sessions", url=f"redis://{host}/1"):
        assert ids(URL="redis://localhost:6379/1") == ["vtrr.W008"]


def test_w008_deploy_identifies_the_server_behind_any_address(own_redis):
    server, other = (own_redis({"appendonly": "yes"}) for _ in range(2))
    with given("sessions", url=server.url(1)):
        assert ids(deploy=True, URL=f"unix://{server.socket}?db=1") == ["vtrr.W008"]
        assert ids(deploy=True, URL=server.url(1)) == ["vtrr.W008"]
        assert ids(deploy=True, URL=f"unix://{server.socket}?db=2") == []
        assert ids(deploy=True, URL=other.url(1)) == []


def test_w008_the_default_cache():
    with given("default", url="redis://h/1", **QUIET):
        (message,) = found(CACHE="default")
    assert message.id == "vtrr.W008"
    assert "cache.clear()" in message.msg


@pytest.mark.parametrize(
    ("where", "wrong"),
    [
        ("redis://h/1", True),
        ("redis://h:6379/1", True),
        ("redis://h/1?socket_timeout=3", True),
        ("redis://h/2", False),
        ("redis://other/1", False),
        ("redis://h:6380/1", False),
    ],
)
def test_w008_another_cache_in_the_same_database(where, wrong):
    with given("sessions", url="redis://h/1", **QUIET):
        assert ids(URL=where) == (["vtrr.W008"] if wrong else [])


@pytest.mark.parametrize(
    "options", [{"CACHE": "default"}, {"URL": "redis://h"}, {"HASH_TAG": True}, {"MIN_REPLICAS": 1}]
)
def test_w009_settings_that_only_redis_reads(options):
    assert ids(ENGINE="orm", **options) == ["vtrr.W009"]


def test_w009_is_quiet_about_what_is_switched_off():
    assert ids(ENGINE="orm", CACHE=None, URL=None, HASH_TAG=False) == []


# -- the server --------------------------------------------------------------------


def test_only_deploy_asks_the_server(disposable_redis, capsys):
    disposable_redis.stop()
    nowhere = disposable_redis.url()
    assert ids(URL=nowhere) == []
    (message,) = found(deploy=True, URL=nowhere)
    assert message.id == "vtrr.W014"
    assert "refused" in message.msg
    with override_settings(VTRR={"QUEUES": {"q": {"ENGINE": "redis", "URL": nowhere}}}):
        call_command("check", "--deploy", "--tag=vtrr")
    assert "vtrr.W014" in capsys.readouterr().err


def test_w012_a_server_that_hangs_is_not_waited_for_for_long(disposable_redis):
    disposable_redis.freeze()
    assert ids(deploy=True, URL=f"{disposable_redis.url()}?socket_timeout=0.2") == ["vtrr.W014"]


@pytest.mark.parametrize("query", ["", "?protocol=3"])
def test_a_server_that_is_fit(disposable_redis, query):
    server = disposable_redis
    send(server, "CONFIG", "SET", "maxmemory", "100mb")
    assert ids(deploy=True, URL=f"{server.url()}{query}") == []
    with given(url=server.url(), connection_pool_kwargs={"decode_responses": True}, **QUIET):
        assert ids(deploy=True, CACHE="jobs") == []


@pytest.mark.extended
def test_w019_and_w020_replication(own_redis):
    master = own_redis(FAST_SYNC | {"appendonly": "yes"})
    own_redis({"replicaof": f"127.0.0.1 {master.port}"})
    wait_for_replica(master)
    assert ids(deploy=True, URL=master.url()) == ["vtrr.W019"]
    assert ids(deploy=True, URL=master.url(), MIN_REPLICAS=1) == []
    assert ids(deploy=True, URL=master.url(), MIN_REPLICAS=2) == ["vtrr.W020"]
    send(master, "CONFIG", "SET", "min-replicas-to-write", 1)
    assert ids(deploy=True, URL=master.url()) == []
    own_redis({"replicaof": f"127.0.0.1 {master.port}"})
    until(lambda: "connected_slaves:2" in send(master, "INFO"), "the second replica")
    assert ids(deploy=True, URL=master.url(), MIN_REPLICAS=1) == ["vtrr.W019"]


def test_e012_the_url_of_a_sentinel(own_redis):
    assert ids(deploy=True, URL=own_redis(sentinel_of=own_redis()).url()) == ["vtrr.E012"]


def test_a_queue_with_records_needs_nothing_of_redis(own_redis):
    master = own_redis(FAST_SYNC | {"maxmemory": "100mb", "maxmemory-policy": "allkeys-lru"})
    own_redis({"replicaof": f"127.0.0.1 {master.port}"})
    wait_for_replica(master)
    with given(url=master.url(), **QUIET):
        options = {"deploy": True, "URL": master.url()}
        assert sorted(ids(**options)) == ["vtrr.W008", "vtrr.W010", "vtrr.W011", "vtrr.W019"]
        assert ids(**options, RELIABLE_ENQUEUE=True) == []


def test_w011_no_append_only_file(own_redis):
    assert ids(deploy=True, URL=own_redis().url()) == ["vtrr.W011"]


@pytest.mark.parametrize(
    ("policy", "memory", "wrong"),
    [("allkeys-lru", "100mb", True), ("allkeys-lru", "0", False), ("volatile-lru", "9mb", False)],
)
def test_w010_eviction(disposable_redis, policy, memory, wrong):
    send(disposable_redis, "CONFIG", "SET", "maxmemory", memory)
    send(disposable_redis, "CONFIG", "SET", "maxmemory-policy", policy)
    assert ids(deploy=True, URL=disposable_redis.url()) == (["vtrr.W010"] if wrong else [])


@pytest.mark.parametrize(
    ("version", "wrong"), [("6.0.20", True), ("5.0.7", True), ("6.2.0", False), ("10.0.0", False)]
)
def test_e013_too_old(version, wrong):
    messages = list(checks._check_version({"redis_version": version}, "somewhere"))
    assert [message.id for message in messages] == (["vtrr.E013"] if wrong else [])


def test_e013_is_skipped_if_a_proxy_omits_the_version():
    assert list(checks._check_version({"role": "master"}, "somewhere")) == []
