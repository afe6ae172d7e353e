"""Two open transactions enqueue the same jobs, and other tenants must not notice."""

import threading

import pytest
from django.db import OperationalError, connections, transaction

from tests import services
from tests.chaos.databases import MariaDB, find_program
from tests.contract.jobs import drain, take
from tests.management.shop import Project
from tests.races.threads import Background, together
from tests.races.waiting import WAIT_TIMEOUT, until
from vtrr_django.engines.sql import key_locks
from vtrr_django.models import QueueTotals

pytestmark = [pytest.mark.stores("mariadb"), pytest.mark.extended, pytest.mark.pymysql]


class Request:
    """A transaction in another thread, which writes a row, enqueues and stays open."""

    def __init__(self, queue, items):
        self.alias, self.ids, self._has_met_other = queue.config.database, None, False
        self._may_end, self._rolls_back = threading.Event(), False
        self.between_statements = threading.Lock()
        self._thread = Background(lambda: self._run(queue, items))

    def _run(self, queue, items):
        with transaction.atomic(self.alias):
            QueueTotals.objects.using(self.alias).create(queue=f"request {id(self)}")
            with connections[self.alias].execute_wrapper(self._record):
                self.ids = queue.put_all(items)
            assert self._may_end.wait(WAIT_TIMEOUT)
            transaction.set_rollback(self._rolls_back, self.alias)

    def _record(self, execute, sql, *arguments):
        try:
            if "NOWAIT" not in sql:
                self._has_met_other |= "SHARE" in sql or "INSERT" in sql
            with self.between_statements:
                return execute(sql, *arguments)
        except OperationalError:
            self._has_met_other = True
            raise

    def enqueued(self):
        return until(lambda: self.ids, "the enqueue", 20)

    def meets_the_other(self):
        until(lambda: self._has_met_other, "the enqueue to wait")

    def end(self, *, rollback=False):
        self._rolls_back = rollback
        self._may_end.set()
        self._thread.result()


@pytest.fixture
def queue(make_queue):
    return make_queue()


@pytest.fixture
def click(queue):
    requests = []
    yield lambda items: requests.append(Request(queue, items)) or requests[-1]
    for request in requests:
        request.end()


def items(key, *values, tenant="acme"):
    return [{"task": "t", "partition_key": tenant, key: value} for value in values]


def assert_another_tenant_is_served(queue, key, suffix):
    """Its keys are next to the contested ones. Return the other jobs that ran."""

    def work():
        ids = queue.put_all(items(key, f"a{suffix}", f"z{suffix}", tenant="globex"))
        ids += queue.put_all([{"task": "t", "partition_key": "globex"}])
        ran = {job.id for job in drain(queue.engine)}
        assert ran >= set(ids)
        return ran - set(ids)

    return Background(work).result(20)


@pytest.mark.parametrize(("key", "count"), [("msg_id", 1), ("id", 1), ("msg_id", 300)])
def test_the_second_request_blocks_no_tenant_or_worker(queue, click, key, count):
    same = items(key, *(f"m{number}" for number in range(count)))
    ids = (first := click(same)).enqueued()
    (second := click(same)).meets_the_other()
    assert_another_tenant_is_served(queue, key, 1)
    with second.between_statements:
        first.end()
    assert second.enqueued() == ids
    assert assert_another_tenant_is_served(queue, key, 2) == set(ids)


def test_the_second_request_stores_the_job_if_the_first_rolls_back(queue, click):
    (first := click(items("msg_id", "m"))).enqueued()
    (second := click(items("msg_id", "m"))).meets_the_other()
    first.end(rollback=True)
    ids = second.enqueued()
    assert_another_tenant_is_served(queue, "msg_id", 1)
    second.end()
    assert [job.id for job in drain(queue.engine)] == ids


def test_after_a_long_wait_others_can_still_enqueue_and_lease(queue, click, monkeypatch):
    monkeypatch.setattr(key_locks, "_poll_seconds", lambda connection: 0)
    ids = (first := click(items("msg_id", "m"))).enqueued()
    (second := click(items("msg_id", "m"))).meets_the_other()
    assert_another_tenant_is_served(queue, "msg_id", 1)
    first.end()
    assert second.enqueued() == ids
    others = queue.put_all(items("msg_id", "a2", "z2", tenant="globex"))
    assert {job.id for job in take(queue.engine, 3)} == {*ids, *others}


def test_a_deadlock_is_still_detected(queue):
    both = threading.Barrier(2)

    def enqueue(first, second):
        queue.engine.store.read("SET innodb_lock_wait_timeout = 3")
        try:
            with transaction.atomic(queue.config.database):
                queue.put_all(items("msg_id", first))
                both.wait(WAIT_TIMEOUT)
                queue.put_all(items("msg_id", second))
        except OperationalError as error:
            return error.args[0]
        return None

    assert set(together(lambda: enqueue("a", "b"), lambda: enqueue("b", "a"))) == {None, 1213}
    assert len(drain(queue.engine)) == 2


def test_a_single_request_locks_no_gap_under_repeatable_read(queue, click, monkeypatch):
    options = connections[queue.config.database].settings_dict["OPTIONS"]
    monkeypatch.setitem(options, "isolation_level", "repeatable read")
    click(items("msg_id", "m")).enqueued()
    assert_another_tenant_is_served(queue, "msg_id", 1)


BOTH_REQUESTS = """
from tests.races.test_double_click import *
from vtrr_django import get_queue
queue, same = get_queue(), items("msg_id", "m")
ids = (first := Request(queue, same)).enqueued()
(second := Request(queue, same)).meets_the_other()
assert_another_tenant_is_served(queue, "msg_id", 1)
first.end(), second.end()
print(second.ids == ids, QueueTotals.objects.filter(queue__startswith="request").count())
"""


def test_waiting_does_not_roll_back_a_request_with_innodb_rollback_on_timeout(tmp_path):
    class Server(MariaDB):
        def server_command(self):
            return [*super().server_command(), "--innodb-rollback-on-timeout"]

    services.need_program(find_program("mariadb-install-db") or "mariadb-install-db")
    driver = "from tests import services; services.install_mysql_driver()"
    with Server() as server:
        project = Project(tmp_path, {"__init__": driver}, DATABASES={"default": server.settings()})
        project.manage("migrate")
        assert "True 2" in project.manage("shell", "-c", BOTH_REQUESTS)
