"""The stores that ``make chaos`` runs on, their configuration and their faults."""

import sqlite3
from collections.abc import Callable
from contextlib import closing, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial

from tests.chaos.databases import MariaDB, PostgreSQL, find_program
from tests.own_redis import PROGRAM, OwnRedis
from tests.pgbouncer import pgbouncer
from tests.races.waiting import WAIT_TIMEOUT
from tests.redis_setups import ClusterSetup, SentinelSetup
from tests.settings import SQLITE

QUEUE = "chaos"


@dataclass(frozen=True)
class Store:
    """The settings for a running store.

    ``disrupt(outage)`` injects one fault and repairs it. If the fault makes the store unavailable
    until then, it calls ``outage()`` in between, which waits for clients to notice.
    ``rejects_jobs`` is whether enqueues fail meanwhile.
    """

    database: dict
    disrupt: Callable
    queue: dict = field(default_factory=dict)
    caches: dict = field(default_factory=dict)
    rejects_jobs: bool = True


@dataclass(frozen=True)
class Scenario:
    """A store and its default number of faults.

    ``keeps_leases`` is false if the fault can undo leases and acks. Stale acks and exceeded limits
    are then reported, but they don't fail the run. With ``celery``, Celery's workers run the jobs,
    and the faults affect the broker instead of the store. With ``network``, they affect the
    workers' connections, and each kill is a deployment. With ``resumes``, there is one long job.
    With ``pooled``, the network's faults include pauses of a pooler. With ``locks``, the jobs are
    ordered, and only workers are killed. With ``guide``, the project is the one of the guide "Redis
    and Celery", with leases of ``lease_seconds``, and its database is away for ``outage_seconds``.
    """

    title: str
    fault_name: str
    setup: Callable
    programs: tuple = (PROGRAM,)
    faults: int = 3
    kills: int = 100
    jobs: int = 10_000
    keeps_leases: bool = True
    celery: bool = False
    network: bool = False
    pooled: bool = False
    resumes: bool = False
    locks: bool = False
    guide: bool = False
    outage_seconds: int = 60
    lease_seconds: int = 5

    def missing_programs(self):
        return [name for name in self.programs if find_program(name) is None]


def _sqlite_settings(folder, **options):
    return SQLITE | {"NAME": folder / "db.sqlite3", "OPTIONS": SQLITE["OPTIONS"] | options}


def _restart(server, outage):
    server.kill()
    outage()
    server.start()


@contextmanager
def sqlite(folder):
    # An enqueue is rejected after eight busy timeouts, which would take 40 seconds by default.
    database = _sqlite_settings(folder, timeout=0.5)

    def hold_write_lock(outage):
        with closing(sqlite3.connect(database["NAME"], timeout=WAIT_TIMEOUT)) as connection:
            connection.execute("BEGIN IMMEDIATE")
            outage()

    yield Store(database, hold_write_lock)


@contextmanager
def database(server_class, folder):
    with server_class() as server:
        yield Store(server.settings(), partial(_restart, server))


@contextmanager
def pooled_postgres(folder):
    with PostgreSQL() as server, pgbouncer(server.settings(), folder) as pooler:

        def pause(outage):
            with pooler.paused():
                outage()

        yield Store(server.settings() | {"PORT": pooler.port}, pause)


@contextmanager
def redis(folder):
    with closing(OwnRedis({"appendonly": "yes", "appendfsync": "always"})) as server:
        queue = {"ENGINE": "redis", "URL": server.url()}
        yield Store(_sqlite_settings(folder), partial(_restart, server), queue, rejects_jobs=False)


@contextmanager
def sentinel(fault, folder):
    with SentinelSetup() as setup:
        # The jobs' records would hide a failure of MIN_REPLICAS.
        queue = {"ENGINE": "redis", "CACHE": "jobs", "MIN_REPLICAS": 1, "RELIABLE_ENQUEUE": False}
        caches = {"jobs": setup.cache()}
        yield Store(_sqlite_settings(folder), lambda outage: fault(setup), queue, caches)


@contextmanager
def cluster(folder):
    with ClusterSetup() as setup:
        queue = {"ENGINE": "redis", "URL": setup.url(), "HASH_TAG": True}
        yield Store(_sqlite_settings(folder), lambda outage: setup.move_slot(QUEUE), queue)


def _sentinel_scenario(fault_name, fault):
    setup = partial(sentinel, fault)
    return Scenario("Redis Sentinel", fault_name, setup, faults=5, kills=0, keeps_leases=False)


def _celery_scenario(title, setup, *programs):
    return Scenario(title, "flushes", setup, (PROGRAM, *programs), kills=50, jobs=5000, celery=True)


SCENARIOS = {
    "sqlite": Scenario("SQLite", "write locks", sqlite, ()),
    "postgres": Scenario(
        "PostgreSQL", "crashes", partial(database, PostgreSQL), ("initdb", "postgres")
    ),
    "mariadb": Scenario(
        "MariaDB", "crashes", partial(database, MariaDB), ("mariadb-install-db", "mariadbd")
    ),
    "redis": Scenario("Redis", "crashes", redis),
    "sentinel-failover": _sentinel_scenario("planned failovers", SentinelSetup.failover),
    "sentinel-kill": _sentinel_scenario("killed masters", SentinelSetup.kill_master),
    "cluster": Scenario("Redis Cluster", "slot moves", cluster, faults=5, kills=0),
    "celery-postgres": _celery_scenario(
        "PostgreSQL", partial(database, PostgreSQL), "initdb", "postgres"
    ),
    "celery-redis": _celery_scenario("Redis", redis),
}
SCENARIOS |= {
    f"network-{name}": replace(SCENARIOS[name], network=True, kills=6, jobs=5000)
    for name in ("postgres", "mariadb", "redis")
}
SCENARIOS["network-pgbouncer"] = replace(
    SCENARIOS["network-postgres"],
    title="PgBouncer",
    setup=pooled_postgres,
    programs=("initdb", "postgres", "pgbouncer"),
    pooled=True,
)
SCENARIOS |= {
    f"resume-{name}": replace(SCENARIOS[name], resumes=True, kills=20)
    for name in ("sqlite", "postgres", "mariadb", "redis")
}
SCENARIOS |= {
    f"locks-{name}": replace(SCENARIOS[name], locks=True, kills=30, jobs=3000)
    for name in ("postgres", "mariadb", "redis")
}
SCENARIOS["guide"] = replace(
    SCENARIOS["celery-postgres"],
    title="Redis and Celery guide",
    fault_name="outages",
    guide=True,
    faults=1,
    kills=8,
    jobs=1000,
)
