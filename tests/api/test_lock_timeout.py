"""Requests don't wait long for a locked database."""

import logging
import sqlite3
import threading
from contextlib import closing, contextmanager

import pytest
from django.db import connections
from django.test import RequestFactory
from django.urls import resolve

from tests.api.instrumentation import LIMITS
from tests.api.server import (
    JOB,
    JSON,
)
from tests.api.signing import SECRET, basic
from tests.races.threads import together
from tests.races.waiting import until
from vtrr_django import get_queue
from vtrr_django.db import store as sql_store
from vtrr_django.db.store import SHORT_TIMEOUT, Store, lock_timeout
from vtrr_django.exceptions import StoreUnavailable
from vtrr_django.models import Job, Nonce

pytestmark = pytest.mark.django_db(transaction=True)


@contextmanager
def locked(path):
    """Hold the write lock of a database, as another process would.

    The lock is released before SQLite's own timeout in tests.settings. A caller that should give
    up, but keeps waiting, therefore succeeds and fails the test.
    """
    options = {"isolation_level": None, "timeout": 60, "check_same_thread": False}
    with closing(sqlite3.connect(str(path), **options)) as connection:
        connection.execute("BEGIN IMMEDIATE")
        release = threading.Timer(18, connection.rollback)
        release.start()
        try:
            yield
        finally:
            release.cancel()
            release.join()


def default_file() -> object:
    return connections["default"].settings_dict["NAME"]


@pytest.fixture(autouse=True)
def _open_again():
    yield
    sql_store._locked.clear()


@pytest.mark.slow
def test_a_locked_database_does_not_block_requests_for_another(serve, tmp_path, monkeypatch):
    other_file = tmp_path / "other.sqlite3"
    with connections["default"].cursor() as cursor:
        cursor.execute("VACUUM INTO %s", [str(other_file)])
    monkeypatch.setenv("VTRR_TEST_FILES", f'{{"other": "{other_file}"}}')
    monkeypatch.setenv("VTRR_TEST_ROUTERS", "vtrr_django.routers.VTRRRouter")
    queues = {"default": {"RECLAIM_INTERVAL": 0.1}, "other": {"DATABASE": "other"}}
    server = serve("--threads", "4", vtrr={"SECRET": SECRET, "QUEUES": queues})

    def publish(queue):
        return server.ask("POST", f"/{queue}/jobs", JOB, JSON | basic()).status

    assert [publish(queue) for queue in queues] == [201, 201]
    with locked(default_file()):
        # Signed requests for every queue store their nonces in the locked database.
        assert [server.signed("POST", f"/{name}/jobs", JOB).status for name in queues] == [503] * 2
        statuses = together(*[lambda: publish("default")] * 8, lambda: publish("other"))
        assert statuses == [503] * 8 + [201]
    assert (Job.objects.count(), Nonce.objects.count()) == (1, 0)
    with closing(sqlite3.connect(other_file)) as other:
        assert other.execute("SELECT COUNT(*) FROM vtrr_django_job").fetchall() == [(2,)]
    until(lambda: publish("default") == 201, "the server to recover")


@pytest.mark.stores("sqlite")
def test_a_request_gives_up_on_a_locked_database(api, monkeypatch):
    monkeypatch.setattr(LIMITS["lock_timeout"], 0.05)
    with locked(default_file()):
        answer = api.post("jobs", {"task": "t"})
    assert (answer.status, answer.headers["Retry-After"]) == (503, "1")
    assert api.publish({})


# -- the rules by themselves -------------------------------------------------------


def busy_timeout() -> int:
    with connections["default"].cursor() as cursor:
        cursor.execute("PRAGMA busy_timeout")
        milliseconds: int = cursor.fetchone()[0]
        return milliseconds


def test_the_lock_timeout_applies_only_inside_its_block():
    before, store = busy_timeout(), Store("default")
    with locked(default_file()), lock_timeout(0.05):
        for write in (
            lambda: store.write("DELETE FROM vtrr_django_nonce"),
            lambda: store.transact(lambda cursor: None),
            lambda: get_queue("default").put_all([{"task": "t"}]),
        ):
            with pytest.raises(StoreUnavailable, match="default"):
                write()
        assert Job.objects.count() == 0  # WAL: reading goes on
    assert busy_timeout() == before
    assert sql_store.current_lock_timeout("default") is None
    get_queue("default").put_all([{"task": "t"}])


@pytest.mark.extended
def test_a_locked_database_gets_a_short_timeout_until_a_write_succeeds():
    store = Store("default")

    def waits() -> float | None:
        with lock_timeout(5.0):
            return sql_store.current_lock_timeout("default")

    with locked(default_file()):
        with pytest.raises(StoreUnavailable), lock_timeout(SHORT_TIMEOUT):
            store.transact(lambda cursor: None)
        assert waits() == 5.0  # a short wait says nothing
        with pytest.raises(StoreUnavailable), lock_timeout(SHORT_TIMEOUT + 0.1):
            store.transact(lambda cursor: None)
        assert waits() == SHORT_TIMEOUT
        store.read("SELECT 1")
        assert waits() == SHORT_TIMEOUT
    assert sql_store.current_lock_timeout("default") is None  # whoever is in no hurry
    with lock_timeout(5.0):
        store.transact(lambda cursor: None)
    assert waits() == 5.0


def test_maintenance_runs_after_the_response_and_does_not_wait_for_locks(monkeypatch, caplog):
    queue, done = get_queue("default"), []
    queue.source.contact.assume()  # Like the reclaim, a grace period would need the lock.
    monkeypatch.setattr(queue.source, "reclaim_before", lambda *_, **__: done.append("reclaim"))
    monkeypatch.setattr("vtrr_django.execution.maintenance.FIRST_MEASURE", 0.0)
    request = RequestFactory(HTTP_HOST="localhost").get("/default/partitions")
    response = resolve(request.path, "vtrr_django.api.urls").func(request, queue="default")
    assert response.status_code == 200
    assert done == []
    with locked(default_file()):
        response.close()
    assert response.closed
    assert done == ["reclaim"]
    assert [(one.levelno, one.queue) for one in caplog.records] == [(logging.WARNING, "default")]
