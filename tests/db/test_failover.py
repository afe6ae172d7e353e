"""After a database failover, connections to the old primary still work but are read-only."""

import threading
from contextlib import ExitStack, contextmanager

import pytest
from django.contrib.auth.models import Group
from django.db import DatabaseError, close_old_connections, connections, transaction
from django.db.backends.signals import connection_created

from tests import services
from tests.contract.redis_store import RedisStore
from tests.races.waiting import until
from vtrr_django import StoreUnavailable
from vtrr_django.db.store import Store
from vtrr_django.models import WorkerSighting

pytestmark = [pytest.mark.extended, pytest.mark.stores("postgres", "mariadb")]

READ_ONLY = {
    "postgres": "SET default_transaction_read_only = on",
    "mariadb": "SET SESSION TRANSACTION READ ONLY",
}


@pytest.fixture(autouse=True)
def _close_connections(store):
    connections.close_all()
    yield
    connections.close_all()


def enqueue(queue):
    return queue.put_all([{"task": "task"}])


def demote(alias):
    """Make this thread's connection read-only."""
    with connections[alias].cursor() as cursor:
        cursor.execute(READ_ONLY[alias])


@contextmanager
def no_primary(alias):
    """Make the connections that are opened in the block read-only."""

    def receiver(connection, **kwargs):
        if connection.alias == alias:
            demote(alias)

    connections[alias].close()
    connection_created.connect(receiver)
    try:
        yield
    finally:
        connection_created.disconnect(receiver)


def test_an_enqueue_replaces_a_read_only_connection(store, make_queue):
    queue = make_queue()
    demote(store.alias)
    assert enqueue(queue) == list(store.live(queue.name))


def test_a_read_only_database_is_unavailable(store, make_queue):
    queue = make_queue()
    with no_primary(store.alias), pytest.raises(StoreUnavailable, match="is read-only"):
        enqueue(queue)
    assert store.live(queue.name) == {}


@pytest.mark.stores("mariadb")
@pytest.mark.parametrize(
    ("number", "problem"), [(1290, "is read-only"), (1205, "still busy"), (1146, "migrate")]
)
def test_mysql_errors_are_recognized_by_number(store, number, problem):
    """Setting read_only, which causes error 1290, would affect every test on the server."""
    with pytest.raises(StoreUnavailable, match=problem):
        Store(store.alias).write(f"SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = {number}")


def test_a_transaction_keeps_its_connection_until_the_request_ends(store, make_queue, monkeypatch):
    queue = make_queue()
    monkeypatch.setitem(connections[store.alias].settings_dict, "CONN_MAX_AGE", None)
    demote(store.alias)
    with pytest.raises(DatabaseError), transaction.atomic(store.alias):
        enqueue(queue)
    close_old_connections()
    with transaction.atomic(store.alias):
        ids = enqueue(queue)
    assert list(store.live(queue.name)) == ids


@pytest.mark.stores("postgres")
def test_all_connections_of_a_pool_are_replaced(store, make_queue, monkeypatch):
    services.need_package("psycopg_pool")
    queue, connection = make_queue(), connections[store.alias]
    with monkeypatch.context() as patch, ExitStack() as stack:
        patch.setitem(connection.settings_dict["OPTIONS"], "pool", True)
        stack.callback(connection.close_pool)
        stack.callback(connection.close)
        connection.pool.open(wait=True)
        for _ in range(connection.pool.max_size):
            demote(store.alias)
            connection.close()
        assert enqueue(queue) == list(store.live(queue.name))


def test_a_worker_replaces_a_connection_that_only_jobs_use(store, make_queue):
    queue = make_queue(DATABASE="default")
    groups = Group.objects.using(store.alias)

    @queue.task(autoretry_for=(DatabaseError,), default_retry_delay=0, max_retries=1)
    def work(self):
        if not self.request.retries:
            demote(store.alias)
        with transaction.atomic(store.alias):
            groups.create(name="written")

    work.enqueue(partition_key="a")
    summary = queue.worker().run_burst()
    assert (summary.retried, summary.succeeded, groups.count()) == (1, 1, 1)


@pytest.mark.slow
@pytest.mark.service("redis")
@pytest.mark.parametrize("engine", ["orm", "redis"])
def test_a_worker_resumes_after_a_failover(store, make_queue, engine, caplog, request):
    options = {}
    if engine == "redis":
        redis = RedisStore()
        request.addfinalizer(redis.close)
        store.new_name, options = redis.new_name, redis.settings(DATABASE=store.alias)
    queue = make_queue(**options)

    @queue.task
    def work(self): ...

    work.enqueue(partition_key="a")
    worker = queue.worker(concurrency=2)
    thread = threading.Thread(target=worker.run)
    try:
        with no_primary(store.alias):
            thread.start()
            until(lambda: "Saving statistics" in caplog.text, "maintenance to fail")
        work.enqueue(partition_key="a")
        until(lambda: len(store.history(queue.name)["completed"]) == 2, "both jobs", 15)
    finally:
        worker.stop()
        thread.join()
    assert WorkerSighting.objects.using(store.alias).filter(queue=queue.name).exists()
