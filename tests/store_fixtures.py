"""The ``store`` fixture, the ``stores`` marker, and fixtures for queues and child processes.

A test that uses ``store`` runs once on each store. The closest ``stores`` marker narrows that::

    pytestmark = pytest.mark.stores("sqlite")  # This module doesn't depend on the store.

    @pytest.mark.stores("sqlite", "redis", slow=["postgres", "mariadb"])
    def test_something(store): ...

``make test`` runs a test only on the first of its stores, in the order of ``STORES``, and on those
in its ``quick_stores`` markers. Its other stores are ``extended``. With ``VTRR_TEST_ALL_STORES=1``,
so are its ``slow`` stores.
"""

import os
import sys
from collections import defaultdict
from contextlib import closing
from unittest.mock import create_autospec

import pytest
from django.db import connections

from tests import services
from tests.contract.redis_store import FakeRedisEngine
from tests.contract.stores import STORES
from tests.own_redis import PROGRAM, OwnRedis
from tests.races.processes import ProcessGroup
from vtrr_django import get_queue
from vtrr_django.engines.sql.procedures.source import install, prefix


def pytest_generate_tests(metafunc):
    if "store" not in metafunc.fixturenames or _parametrizes_store(metafunc.definition):
        return
    marker = metafunc.definition.get_closest_marker("stores", pytest.mark.stores(*STORES).mark)
    slow_names = marker.kwargs.get("slow", ())
    if any(name not in list(STORES) for name in (*marker.args, *slow_names)):
        pytest.fail(
            f"{metafunc.definition.nodeid} has an invalid stores marker. "
            f"Use stores(NAME, ..., slow=[NAME, ...]) with these names: {', '.join(STORES)}.",
            pytrace=False,
        )
    all_stores = os.environ.get("VTRR_TEST_ALL_STORES") == "1"
    mark = pytest.mark.extended if all_stores else pytest.mark.slow
    slow = [pytest.param(name, marks=mark) for name in slow_names]
    metafunc.parametrize("store", [*marker.args, *slow], indirect=True)


def _parametrizes_store(definition):
    names = [marker.args[0] for marker in definition.iter_markers("parametrize")]
    return any("store" in ([one] if isinstance(one, str) else one) for one in names)


@pytest.hookimpl(tryfirst=True)
def pytest_collection_modifyitems(items):
    """Declare the databases and servers that each test's store needs, and mark repetitions."""
    stores_of = defaultdict(list)
    for item in items:
        name = item.callspec.params.get("store") if hasattr(item, "callspec") else None
        if name not in STORES:
            continue
        if not (item.get_closest_marker("slow") or item.get_closest_marker("extended")):
            stores_of[item.parent, item.originalname].append((name, item))
        store = STORES[name]()
        if item.get_closest_marker("django_db") is None:
            item.add_marker(pytest.mark.django_db(transaction=True, databases=store.databases))
        for service in store.services:
            item.add_marker(pytest.mark.service(service))
    for cases in stores_of.values():
        _mark_repetitions(cases)


def _mark_repetitions(cases):
    """Mark one test's cases as extended, except those on its first store and its quick stores."""
    first = min((name for name, _ in cases), key=list(STORES).index)
    for name, item in cases:
        if name != first and not any(name in one.args for one in item.iter_markers("quick_stores")):
            item.add_marker(pytest.mark.extended)


@pytest.fixture
def store(request, transactional_db):
    """A store that is emptied after the test."""
    store = STORES[request.param]()
    if request.node.get_closest_marker("disrupts_store"):
        store.use_own_server(lambda: request.getfixturevalue("disposable_redis"))
    yield store
    store.close()


@pytest.fixture
def portable(store):
    """Drop PostgreSQL's procedures for this test, so that every process does without them."""
    connection = connections[store.history_alias]
    if connection.vendor != "postgresql":
        yield
        return
    with connection.cursor() as cursor:
        cursor.execute(f"SELECT oid::regproc::text FROM pg_proc WHERE proname ~ '^{prefix()}'")
        cursor.execute("DROP ROUTINE " + ", ".join(name for (name,) in cursor.fetchall()))
    yield
    install(connection.alias)
    forget_procedures(connection)


def forget_procedures(connection):
    """Make a connection try the procedures again."""
    vars(connection).pop("vtrr_procedures_retry_at", None)


@pytest.fixture(scope="session")
def _private_redis():
    services.need_program(PROGRAM)
    with closing(OwnRedis({"appendonly": "yes"})) as server:
        yield server


@pytest.fixture
def disposable_redis(_private_redis):
    """This process's persistent Redis server. A test may stop, freeze, fill or reconfigure it."""
    with _private_redis.restored():
        yield _private_redis
    # django-redis would give later tests this URL's pool, whatever their options.
    module = sys.modules.get("django_redis.pool")
    if module and (pool := module.ConnectionFactory._pools.pop(_private_redis.url(), None)):
        pool.disconnect()


@pytest.fixture
def make_queues(store, settings):
    """A function that configures a new queue in the store for each dict, and returns them."""
    queues = []

    def make(*configs):
        declared = {store.new_name(): store.settings(**config) for config in configs}
        settings.VTRR = {"QUEUES": declared}
        queues.extend(map(get_queue, declared))
        return queues[-len(configs) :]

    yield make
    for queue in queues:  # The system checks would report them.
        queue.schedules.clear()
        queue.runnables.clear()


@pytest.fixture
def make_queue(make_queues):
    """A function that configures a new queue in the store and returns it."""
    return lambda **config: make_queues(config)[0]


@pytest.fixture
def hold_for():
    """A function that marks a queue as ``make_fair()`` does, until the test ends."""
    queues = []

    def mark(queue, celery_queue="images"):
        queues.append(queue)
        queue.hold_for(lambda: celery_queue)

    yield mark
    for queue in queues:
        queue.hold_for(None)


@pytest.fixture
def make_process_group(settings, tmp_path):
    """A function that returns a group of child processes for a queue. They end with the test."""
    crews = []

    def make(queue):
        if isinstance(queue.engine, FakeRedisEngine):
            services.need("redis")  # Other processes can't reach fakeredis.
        folder = tmp_path / f"crew{len(crews)}"
        folder.mkdir()
        crews.append(ProcessGroup(folder, settings.VTRR, queue.name))
        return crews[-1]

    yield make
    for crew in crews:
        crew.close()


@pytest.fixture(scope="session")
def size():
    """A function that chooses between a normal size and the size for ``VTRR_STRESS=1``."""
    stress = os.environ.get("VTRR_STRESS", "") not in {"", "0"}
    return lambda normal, large: large if stress else normal


@pytest.fixture
def listen():
    """A function that connects a mock receiver to a queue's signal for this test."""
    connected = []

    def listen(signal, queue):
        receiver = create_autospec(lambda **details: None)
        signal.connect(receiver, sender=queue)
        connected.append((signal, receiver, queue))
        return receiver

    yield listen
    for signal, receiver, queue in connected:
        signal.disconnect(receiver, sender=queue)
