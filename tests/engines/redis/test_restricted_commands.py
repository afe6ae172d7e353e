"""Servers that rename commands, or deny them with an ACL, as hosted Redis does."""

import pytest

from tests import launcher
from tests.contract.jobs import drain, job
from tests.engines.redis.test_checks import found, ids
from tests.engines.redis.test_cluster import engine_with
from vtrr_django import StoreUnavailable
from vtrr_django.engines.redis.engine import RedisEngine

pytestmark = pytest.mark.django_db(transaction=True)

OPTIONAL = "INFO CONFIG CLIENT CLUSTER COMMAND SCRIPT KEYS SCAN PUBLISH SUBSCRIBE WAIT"


@pytest.fixture(params=["renamed", "denied"])
def without(request, own_redis):
    """A function that starts a server without some commands and returns its URL."""

    def start(*commands):
        if request.param == "renamed":
            return own_redis({f"rename-command {name}": '""' for name in commands}).url(1)
        rules = " ".join(f"-{name}" for name in commands)
        return own_redis(acl=f"user default on nopass ~vtrr:* &vtrr:* +@all {rules}").url(1)

    return start


def test_a_queue_works_without_the_optional_commands(without):
    url = without(*OPTIONAL.split())
    engine = engine_with(URL=url, HASH_TAG=True)
    stored = engine.enqueue([job("t")], {})
    assert RedisEngine.open_listener([engine]) is None
    assert [one.id for one in drain(engine, 1)] == stored
    assert engine.replication_problem() == ""
    assert ids(deploy=True, URL=url, HASH_TAG=True) == []


@pytest.mark.parametrize(
    ("command", "options"), [("EVAL", {}), ("SELECT", {}), ("WAIT", {"MIN_REPLICAS": 1})]
)
def test_a_missing_required_command_is_named(without, command, options):
    url = without("INFO", command)
    [message] = found(deploy=True, URL=url, **options)
    assert message.id == "vtrr.W014"
    with pytest.raises(StoreUnavailable) as caught:
        engine_with(URL=url, **options).enqueue([job("t")], {})
    for text in (message.msg, str(caught.value)):
        assert "ACL" in text
        assert f"'{command}'" in text.upper()


WITHOUT_LUA = """
import sys
sys.modules["lupa"] = None
import django, fakeredis
django.setup()
from vtrr_django import get_queue
from vtrr_django.engines.redis.engine import RedisEngine
RedisEngine("default", get_queue().config, fakeredis.FakeRedis()).depth()
"""


@pytest.mark.extended
def test_fakeredis_without_lua_is_named():
    env = {"DJANGO_SETTINGS_MODULE": "tests.management.settings"}
    error = launcher.run("-c", WITHOUT_LUA, env=env, fresh=True).err.splitlines()[-1]
    assert 'pip install "fakeredis[lua]"' in error
    assert "ACL" not in error
