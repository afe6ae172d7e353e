"""Redis forgets its scripts or restarts. ``tests/chaos`` restarts it under load."""

import pytest

from tests.contract.jobs import end, put, take
from tests.engines.redis.engines import engine_on

pytestmark = pytest.mark.django_db(transaction=True)


def flush(server):
    server.client().script_flush()


def crash(server):
    server.kill()
    server.start()


@pytest.mark.parametrize("disrupt", [flush, crash])
def test_scripts_are_reloaded_and_leases_survive(disposable_redis, disrupt):
    disposable_redis.client().config_set("appendfsync", "always")
    engine = engine_on(disposable_redis)
    ids = put(engine, "a", "a")
    [running] = take(engine)
    disrupt(disposable_redis)
    assert end(engine, running)
    assert [one.id for one in take(engine, 2)] == ids[1:]
