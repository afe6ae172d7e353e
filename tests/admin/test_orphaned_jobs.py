"""The overview warns about jobs that no configured queue would run."""

import pytest

from tests.admin.helpers import (
    QUEUES,
    get_page,
)
from tests.admin.html import numbers
from tests.contract.jobs import put
from vtrr_django import get_queue

pytestmark = pytest.mark.django_db(transaction=True)


def warnings(client):
    return get_page(client, QUEUES).texts(".vtrr-trouble")


@pytest.fixture
def configure(settings):
    def only_queue(name, config):
        settings.VTRR = {"QUEUES": {name: config}}
        return get_queue(name)

    return only_queue


@pytest.mark.extended
@pytest.mark.parametrize("engine", ["orm", "redis"])
def test_jobs_of_a_renamed_queue(request, configure, root, engine):
    config = {"ENGINE": engine}
    if engine == "redis":
        config["URL"] = request.getfixturevalue("disposable_redis").url()
    queue = configure("legacy", config)
    put(queue.engine, *["acme"] * 4)
    put(queue.engine, "acme", "acme", delay=3600)
    [job] = queue.lease()
    queue.pause("globex")
    assert warnings(root) == []

    configure("renamed", config)
    [warning] = warnings(root)
    assert numbers(warning) == [3, 2, 1]
    assert "vtrr_purge --queue legacy" in warning

    configure("legacy", config).purge()
    configure("renamed", config)
    assert numbers(*warnings(root)) == [1]

    assert configure("legacy", config).ack(job)
    configure("renamed", config)
    assert warnings(root) == []


def test_jobs_of_a_queue_that_moved_to_another_store(configure, disposable_redis, root):
    put(configure("legacy", {}).engine, "acme")
    configure("legacy", {"ENGINE": "redis", "URL": disposable_redis.url()})

    [warning] = warnings(root)

    assert "legacy" in warning
    assert "--queue legacy --orphaned" in warning, "A plain purge would empty the new store."


def test_only_ten_queues_are_listed(configure, root):
    for n in range(13):
        put(configure(f"legacy-{n}", {}).engine, "acme")
    assert [numbers(text) for text in warnings(root)] == [[1]] * 10 + [[2]]


def test_redis_scan_is_bounded_and_ignores_foreign_keys(configure, disposable_redis, root, limits):
    server = disposable_redis
    config = {"ENGINE": "redis", "URL": server.url()}
    put(configure("legacy", config).engine, "acme")
    configure("renamed", config)
    with server.client() as client:
        client.set("vtrr:foreign:meta", "not a hash")
        client.hset("vtrr:{half:meta", "a", "b")

    assert ["legacy" in text for text in warnings(root)] == [True]
    limits(redis_scan_pages=0)
    assert warnings(root) == []
