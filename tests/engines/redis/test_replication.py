"""MIN_REPLICAS and failovers. tests/chaos repeats Sentinel failovers under load."""

from contextlib import closing

import pytest
import redis
from celery import Celery

from tests.contract.jobs import drain, job, kill
from tests.engines.redis.engines import engine_on
from tests.races.waiting import until
from tests.redis_setups import FAST_SYNC, SentinelSetup, send, wait_for_replica
from vtrr_django import StoreUnavailable, get_queue
from vtrr_django.contrib.celery import VTRRQueue
from vtrr_django.domain.settings.config import QueueConfig
from vtrr_django.engines.redis import codec, commands
from vtrr_django.engines.redis.engine import RedisEngine
from vtrr_django.health import check_health

pytestmark = [
    pytest.mark.extended,
    pytest.mark.redis_py_versions,
    pytest.mark.django_db(transaction=True),
]

ONE_REPLICA = {"MIN_REPLICAS": 1}


@pytest.fixture
def servers(own_redis):
    master = own_redis(FAST_SYNC)
    replica = own_redis({"replicaof": f"127.0.0.1 {master.port}"})
    wait_for_replica(master)
    return master, replica


def every_kind_of_enqueue():
    return [
        [job("a")],
        [job("a"), job("b")],
        [job("a") for _ in range(100)],
        [job("a") for _ in range(250)],
        [job(key) for key in "ab" * 60],
    ]


def test_only_replicated_jobs_are_accepted(servers, monkeypatch):
    monkeypatch.setattr(codec, "PACKED_CHUNK_JOBS", 100)
    monkeypatch.setattr(codec, "CHUNK_JOBS", 50)
    master, replica = servers
    engine = engine_on(master, "q", options=ONE_REPLICA)
    accepted = [one for jobs in every_kind_of_enqueue() for one in engine.enqueue(jobs, {})]

    send(replica, "REPLICAOF", "NO", "ONE")
    monkeypatch.setattr(commands, "WAIT_MILLISECONDS", 1)
    for jobs in every_kind_of_enqueue():
        with pytest.raises(StoreUnavailable, match="MIN_REPLICAS"):
            engine.enqueue(jobs, {})

    promoted = engine_on(replica, "q")
    promoted.reclaim()
    assert sorted(one.id for one in drain(promoted, 100)) == sorted(accepted)


def test_a_duplicate_is_accepted_only_after_the_original_is_replicated(servers, monkeypatch):
    master, replica = servers
    engine = engine_on(master, "q", options=ONE_REPLICA)
    replica.freeze()
    original = engine_on(master, "q").enqueue([job("a", msg_id="m")], {})
    with monkeypatch.context() as patch:
        patch.setattr(commands, "WAIT_MILLISECONDS", 1)
        with pytest.raises(StoreUnavailable, match="MIN_REPLICAS"):
            engine.enqueue([job("a", msg_id="m")], {})
    replica.thaw()
    assert engine.enqueue([job("a", msg_id="m")], {}) == original


def test_a_lock_is_granted_without_waiting_for_replicas(servers):
    master, replica = servers
    engine = engine_on(master, "q", options=ONE_REPLICA)
    ids = engine.enqueue([job("a", delay=100)], {})
    replica.freeze()
    send(master, "CLIENT", "KILL", "TYPE", "replica")
    assert engine.reschedule(ids, 0) == ids


def test_an_unconfirmed_requeue_keeps_the_failed_job(own_redis, monkeypatch):
    monkeypatch.setattr(commands, "WAIT_MILLISECONDS", 1)
    master = own_redis()
    engine = engine_on(master, "q")
    ids = kill(engine, "a")
    queue = VTRRQueue(master.client(), Celery(set_as_current=False), name="q", min_replicas=1).queue
    for _ in range(2):
        with pytest.raises(StoreUnavailable, match="MIN_REPLICAS"):
            queue.requeue(ids)
    send(master, "FLUSHALL")
    assert engine.requeue(ids) == ids


@pytest.mark.parametrize(
    ("config", "options"), [({}, ONE_REPLICA), ({"min-replicas-to-write": 1}, {})]
)
def test_missing_replicas_are_reported(own_redis, settings, monkeypatch, config, options):
    monkeypatch.setattr(commands, "WAIT_MILLISECONDS", 1)
    settings.VTRR = {
        "QUEUES": {"q": {"ENGINE": "redis", "URL": own_redis(config).url(), **options}}
    }
    [setting] = config | options
    store = check_health().queues[0].findings[0]
    assert store.status == "critical"
    assert setting in store.sentence
    with pytest.raises(StoreUnavailable, match=setting):
        get_queue("q").engine.enqueue([job("a")], {})


@pytest.mark.parametrize("pool_class", [redis.ConnectionPool, redis.BlockingConnectionPool])
def test_connections_to_a_demoted_master_are_replaced(own_redis, pool_class):
    old, new = own_redis(), own_redis()
    address = old.folder / "master.sock"  # Like a DNS name, it only affects new connections.
    address.symlink_to(old.socket)
    engine = engine_on(redis.Redis.from_pool(pool_class.from_url(f"unix://{address}")))
    engine.enqueue([job("a")], {})

    send(old, "REPLICAOF", "127.0.0.1", new.port)
    address.unlink()
    address.symlink_to(new.socket)
    with pytest.raises(StoreUnavailable, match="read only"):
        engine.enqueue([job("a")], {})
    assert engine.enqueue([job("a")], {}) == [one.id for one in drain(engine)]


@pytest.mark.slow
def test_min_replicas_alone_survives_a_planned_sentinel_failover(own_redis, settings):
    with SentinelSetup(config={}) as setup:
        settings.CACHES = {**settings.CACHES, "jobs": setup.cache()}
        engine = RedisEngine("q", QueueConfig(options={"CACHE": "jobs", **ONE_REPLICA}))
        accepted, rejected = engine.enqueue([job("a")], {}), []

        def enqueue_until_demoted():
            try:
                accepted.extend(engine.enqueue([job("a")], {}))
            except StoreUnavailable as error:
                rejected.append(error)
                return False
            return send(setup.master, "ROLE")[0] == "slave"

        send(setup.sentinels[0], "SENTINEL", "FAILOVER", setup.name)
        until(enqueue_until_demoted, "the failover")
        assert set(accepted) <= {one.id for one in drain(engine_on(setup.replica, "q"))}
        assert rejected


@pytest.mark.slow
def test_a_listener_finds_the_master_through_sentinel(own_redis, settings):
    with SentinelSetup() as setup:
        settings.CACHES = {**settings.CACHES, "jobs": setup.cache()}
        engine = RedisEngine("q", QueueConfig(options={"CACHE": "jobs"}))
        with closing(RedisEngine.open_listener([engine])) as listener:
            setup.failover()
            with pytest.raises(redis.ConnectionError):
                until(listener.read, "the old master to disconnect the listener")
        with closing(RedisEngine.open_listener([engine])) as listener:
            engine.enqueue([job("a")], {})
            assert until(listener.read, "the notification") == {"q"}
