"""Queues on a three-node Redis Cluster. tests/chaos moves slots under load."""

from contextlib import closing
from unittest import mock

import pytest
import redis
from celery import Celery
from django_redis.pool import ConnectionFactory

from tests import services
from tests.contract.jobs import drain, job
from tests.engine_calls import lease_from
from tests.engines.redis.test_checks import ids
from tests.engines.redis.test_client import DJANGO, given
from tests.own_redis import PROGRAM
from tests.ports import claim_port
from tests.races.threads import together
from tests.races.waiting import until
from tests.redis_setups import ClusterSetup, send
from vtrr_django import ConfigurationError, StoreUnavailable
from vtrr_django.contrib.celery import VTRRQueue
from vtrr_django.domain.job.states import State
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis import codec, routing
from vtrr_django.engines.redis.engine import RedisEngine
from vtrr_django.engines.redis.scripts import load

pytestmark = [
    pytest.mark.redis_py_versions,
    pytest.mark.extended,
    pytest.mark.django_db(transaction=True),
]

CONFIG = {"requirepass": "p@ss", "masterauth": "p@ss", "appendonly": "yes"}


class ClusterFactory(ConnectionFactory):
    def connect(self, url):
        return redis.RedisCluster.from_url(url, socket_timeout=5)


def cluster_cache(url):
    return given(url=url, connection_factory=f"{__name__}.ClusterFactory")


@pytest.fixture(scope="module")
def shared_cluster():
    services.need_program(PROGRAM)
    with ClusterSetup(CONFIG) as cluster:
        yield cluster


@pytest.fixture
def cluster(shared_cluster):
    for node in shared_cluster.nodes:
        send(node, "FLUSHALL")
    return shared_cluster


def engine_with(name="q", **options):
    return RedisEngine(name, QueueConfig(options=options))


def from_url(name, url):
    return engine_with(name, URL=url, HASH_TAG=True)


def from_node_cache(name, url):
    with given(backend=DJANGO, url=url):
        return engine_with(name, CACHE="jobs", HASH_TAG=True)


def from_cluster_cache(name, url):
    with cluster_cache(url):
        return engine_with(name, CACHE="jobs")


def from_client(name, url):
    client = redis.RedisCluster.from_url(url, decode_responses=True)
    return VTRRQueue(client, Celery(set_as_current=False), name=name).queue.engine


@pytest.mark.parametrize("connect", [from_url, from_node_cache, from_cluster_cache, from_client])
def test_queues_work_on_every_node(cluster, connect, monkeypatch):
    monkeypatch.setattr(codec, "PACKED_CHUNK_JOBS", 100)
    assert {cluster.owner(name) for name in "abc"} == set(cluster.nodes)
    for name in "abc":
        engine = connect(name, cluster.url())
        stored = engine.enqueue([job("t", msg_id="m")], {})
        stored += engine.enqueue([job("t") for _ in range(101)], {})
        assert engine.job(stored[0]).state == State.READY
        assert engine.partitions()[0].ready == 102
        assert [one.id for one in drain(engine, 100)] == stored
        assert engine.stats().completed == 102


@pytest.mark.parametrize("connect", [from_url, from_cluster_cache])
def test_one_listener_reports_the_jobs_of_every_node(cluster, connect):
    engines = [connect(name, cluster.url()) for name in "abc"]
    with closing(RedisEngine.open_listener(engines)) as listener:
        listener.read()  # Redis confirms each subscription.
        for engine in engines:
            engine.enqueue([job("t")], {})
            assert until(listener.read, "the notification") == {engine.name}


def test_commands_wait_for_a_moving_slot(cluster):
    engine = from_url("q", cluster.url())
    stored, moved = engine.enqueue([job("t")], {}), []

    def enqueue():
        while not moved:
            stored.extend(engine.enqueue([job("t")], {}))

    def move():
        try:
            cluster.move_slot("q")
        finally:
            moved.append(True)

    together(enqueue, move)
    leased = lease_from(engine, len(stored) + 1, worker_id="w", lease_seconds=60)
    assert [one.id for one in leased] == stored


def test_no_script_starts_during_a_move(cluster, monkeypatch):
    engine = from_url("q", cluster.url())
    # Redis itself only rejects a script if one of its keys is missing, so create them all.
    engine.commands.run("bulk_stage", "upload", 0, "batch")
    for key in load("bulk_stage").keys:
        engine.commands.call("SETNX", engine.commands.keys[key], 1)

    def stage():
        with monkeypatch.context() as patch:
            patch.setattr(routing, "RETRY_SECONDS", 0)
            with pytest.raises(StoreUnavailable, match="slot is moving"):
                engine.commands.run("bulk_stage", "upload", 1, "batch")

    cluster.move_slot("q", stage)


def test_threads_share_one_cluster_client(cluster):
    engine = from_url("q", cluster.url())
    with mock.patch.object(
        routing.clients, "connect_cluster", wraps=routing.clients.connect_cluster
    ) as connect:
        assert together(*[engine.waiting] * 10) == [0] * 10
    assert connect.call_count == 1


def test_a_database_number_is_explained(cluster):
    with pytest.raises(StoreUnavailable, match="only database 0"):
        from_url("q", cluster.nodes[0].url(3)).waiting()


def test_hash_tag_is_required(cluster):
    with pytest.raises(ConfigurationError, match="HASH_TAG"):
        engine_with(URL=cluster.url()).enqueue([job("t")], {})
    assert ids(deploy=True, URL=cluster.url()) == ["vtrr.E017"]
    assert ids(deploy=True, URL=cluster.url(), HASH_TAG=True) == []


def test_checks_accept_a_cluster_cache(cluster):
    with cluster_cache(cluster.url()):
        assert ids(deploy=True, CACHE="jobs") == []
        assert ids(URL=cluster.nodes[1].url(), HASH_TAG=True, RELIABLE_ENQUEUE=False) == [
            "vtrr.W008"
        ]


def deny(cluster, *commands):
    """Return the URL of the first node for a user who may not run these commands."""
    rules = ["reset", "on", ">secret", "~*", "&*", "+@all", *(f"-{name}" for name in commands)]
    for node in cluster.nodes:
        send(node, "ACL", "SETUSER", "vtrr", *rules)
    return cluster.nodes[0].url(user="vtrr", password="secret")


def test_e017_needs_neither_info_nor_cluster(cluster):
    assert ids(deploy=True, URL=deny(cluster, "INFO", "CLUSTER")) == ["vtrr.E017"]


def test_a_cluster_works_without_info(cluster):
    url = deny(cluster, "INFO", "CONFIG", "CLIENT")
    for name in "abc":
        assert from_url(name, url).waiting() == 0
    assert ids(deploy=True, URL=url, HASH_TAG=True) == []


@pytest.mark.parametrize("command", ["CLUSTER", "COMMAND"])
def test_a_command_needed_to_find_a_node_is_named(cluster, command, monkeypatch):
    monkeypatch.setattr(routing, "RETRY_SECONDS", 0)
    name = next(name for name in "abc" if cluster.owner(name) is not cluster.nodes[0])
    with pytest.raises(StoreUnavailable, match=command):
        from_url(name, deny(cluster, command)).waiting()


@pytest.mark.slow
def test_a_cluster_that_is_down_at_startup(cluster):
    with cluster_cache(cluster.url()):
        cluster.nodes[0].stop()
        try:
            engines = [engine_with(CACHE="jobs"), from_url("q", cluster.url())]
            assert ids(deploy=True, CACHE="jobs") == ["vtrr.W014"]
            for engine in engines:
                with pytest.raises(StoreUnavailable):
                    engine.waiting()
        finally:
            cluster.nodes[0].start()
            cluster.wait_until_stable()
        engines[0].enqueue([job("t")], {})
        assert engines[1].waiting() == 1


@pytest.mark.slow
def test_a_replica_replaces_the_node_in_the_url(own_redis):
    with ClusterSetup({"cluster-node-timeout": 2000}) as cluster:
        master = cluster.owner("q")
        replica = cluster.add_replica(master)
        engine = engine_with(URL=master.url(), HASH_TAG=True, MIN_REPLICAS=1)
        stored = engine.enqueue([job("t")], {})
        master.kill()
        cluster.nodes.remove(master)
        until(lambda: send(replica, "ROLE")[0] == "master", "the failover")
        cluster.wait_until_stable()
        assert [one.id for one in drain(engine, 100)] == stored


@pytest.mark.slow
def test_a_node_that_announces_an_unreachable_address(own_redis, caplog):
    stopped = own_redis()
    stopped.stop()
    ports = {"cluster-port": claim_port(), "cluster-announce-port": stopped.port}
    node = own_redis({"cluster-enabled": "yes", **ports})
    send(node, "CLUSTER", "ADDSLOTS", *range(16384))
    until(lambda: "cluster_state:ok" in send(node, "CLUSTER", "INFO"), "the cluster")
    engine = from_url("q", node.url())
    assert engine.enqueue([job("t")], {}) == [one.id for one in drain(engine)]
    assert "only its configured Redis node" in caplog.text
