"""Enqueuing in a transaction on a database that is neither the default one nor the queue's."""

from contextlib import ExitStack, contextmanager, suppress
from unittest import mock

import pytest
from asgiref.sync import async_to_sync
from django.core.handlers.base import BaseHandler
from django.db import DatabaseError, connections, transaction
from django.db.transaction import TransactionManagementError
from django.test import TestCase

from tests.backend import tasks as django_tasks
from tests.races.roles import Note
from vtrr_django import DuplicateJobError, QuotaExceeded, current_tenant, get_queue, tenant
from vtrr_django.db.other_transactions import is_read_only
from vtrr_django.signals import job_enqueued
from vtrr_django.testing import assert_enqueued, run_jobs

SALES, CRM = "postgres", "mariadb"
DATABASES = ["default", SALES, CRM]

pytestmark = [
    pytest.mark.stores("sqlite", "redis", "mariadb"),
    pytest.mark.quick_stores("redis"),
    pytest.mark.service(SALES),
    pytest.mark.service(CRM),
]
real_transactions = pytest.mark.django_db(transaction=True, databases=DATABASES)
in_a_test_case = pytest.mark.django_db(databases=DATABASES)


@pytest.fixture
def queue(make_queue):
    return make_queue(RELIABLE_ENQUEUE=True)


@pytest.fixture
def bill(queue):
    return queue.task(name="bill")(lambda self, order: None).using(partition_key="a")


def orders(queue):
    return [job.args[0] for job in queue.lease(100)]


@contextmanager
def rolled_back(alias):
    with suppress(ZeroDivisionError), transaction.atomic(using=alias):
        yield
        raise ZeroDivisionError


@real_transactions
class TestTransactions:
    def test_a_job_waits_for_the_commit(self, queue, bill):
        with transaction.atomic(using=SALES):
            job_id = bill.enqueue(1)
            assert queue.depth().ready == 0
        assert [job.id for job in queue.lease(2)] == [job_id]

    def test_a_rollback_drops_the_jobs_of_every_entry_point(self, queue, bill, settings):
        settings.TASKS = {"default": django_tasks.FAIR | {"QUEUES": []}}
        with rolled_back(SALES):
            bill.enqueue(1)
            bill.queue([{"args": [2]}])
            async_to_sync(bill.aenqueue)(3)
            queue.publish(Note())
            queue.put_each("bill", [("a", {"args": [4]})])
            django_tasks.echo.using(queue_name=queue.name).enqueue(5, 6)
            with queue.batch(partition_key="a"):
                bill.enqueue(7)
        with transaction.atomic(using=SALES):
            bill.enqueue(8)
        assert (orders(queue), queue.batches()) == ([8], [])

    @pytest.mark.stores("sqlite", "redis")
    def test_a_rollback_before_any_commit_drops_the_job(self, queue, bill):
        with transaction.atomic(using=CRM):
            with rolled_back(SALES):
                bill.enqueue(1)
            with transaction.atomic(using=SALES):
                bill.enqueue(2)
                with rolled_back(CRM):
                    bill.enqueue(3)
                with rolled_back("default"):
                    bill.enqueue(4)
        with rolled_back("default"), transaction.atomic(using=SALES):
            bill.enqueue(5)
        assert (orders(queue), queue.depth().scheduled) == ([2], 0)

    @pytest.mark.parametrize("alias", ["default", SALES])
    def test_a_manual_savepoint(self, queue, bill, alias):
        with transaction.atomic(using=alias):
            bill.enqueue(1)
            savepoint = connections[alias].savepoint()
            bill.using(msg_id="m").enqueue(2)
            with queue.batch(partition_key="a"):
                bill.enqueue(3)
            transaction.savepoint_rollback(savepoint, alias)
            bill.using(msg_id="m").enqueue(4)
            transaction.savepoint_rollback(connections[alias].savepoint(), alias)
        assert (orders(queue), queue.batches()) == ([1, 4], [])

    @pytest.mark.parametrize("alias", ["default", SALES])
    def test_a_manual_savepoint_inside_a_batch(self, queue, bill, alias):
        with transaction.atomic(using=alias), queue.batch(partition_key="a") as batch:
            bill.enqueue(1)
            savepoint = connections[alias].savepoint()
            bill.enqueue(2)
            transaction.savepoint_rollback(savepoint, alias)
            savepoint = connections[alias].savepoint()
            bill.enqueue(3)
            transaction.savepoint_commit(savepoint, alias)
        assert (queue.find_batch(batch.id).total, orders(queue)) == (2, [1, 3])

    def test_dropping_a_job_leaves_other_callbacks_their_tenant(self, queue, bill):
        tenants = []
        with transaction.atomic(), tenant("b"):
            with tenant("a"):
                savepoint = connections["default"].savepoint()
                bill.enqueue(1)
                transaction.on_commit(lambda: tenants.append(current_tenant()))
                transaction.savepoint_rollback(savepoint)
            bill.enqueue(2)
        assert (tenants, orders(queue)) == (["a"], [2])

    def test_a_commit_that_postgresql_turns_into_a_rollback(self, queue, bill):
        with transaction.atomic(using=SALES):
            bill.enqueue(1)
            with pytest.raises(DatabaseError), connections[SALES].cursor() as cursor:
                cursor.execute("SELECT 1 / 0")
        assert orders(queue) == []

    def test_a_connection_that_is_closed_has_rolled_back(self, queue, bill):
        with transaction.atomic(using=SALES):
            bill.enqueue(1)
            connections[SALES].close()
        with transaction.atomic(using=SALES):
            bill.enqueue(2)
        assert orders(queue) == [2]

    def test_atomic_requests(self, queue, bill, rf):
        def view(request, order):
            job_id = bill.enqueue(order)
            return 1 / order and queue.find(job_id).status

        with ExitStack() as stack:
            for alias in ("default", SALES):
                settings = connections.settings[alias]
                stack.enter_context(mock.patch.dict(settings, ATOMIC_REQUESTS=True))
            view = BaseHandler().make_view_atomic(view)
        with pytest.raises(ZeroDivisionError):
            view(rf.get("/"), 0)
        assert view(rf.get("/"), 1) == "waiting"
        assert orders(queue) == [1]

    def test_a_callback_that_raises_loses_no_job(self, queue, bill):
        def sell():
            with transaction.atomic(using=SALES):
                transaction.on_commit(lambda: 1 / 0, using=SALES)
                bill.enqueue(1)

        with pytest.raises(ZeroDivisionError):
            sell()
        assert orders(queue) == [1]

    @pytest.mark.parametrize("alias", ["default", SALES])
    def test_a_callback_that_raises_loses_no_member(self, queue, bill, alias):
        with queue.batch(partition_key="a"), suppress(KeyError), transaction.atomic(using=alias):
            transaction.on_commit(lambda: {}["missing"], using=alias)
            bill.enqueue(1)
        assert orders(queue) == [1]

    def test_a_call_that_fails_after_the_commit_loses_no_other_job(self, queue, bill):
        with transaction.atomic(using=SALES):
            bill.queue([{"args": [1], "id": "taken"}, {"args": [2]}])
            bill.using(id="taken", on_commit=False).enqueue(3)
        assert orders(queue) == [3, 2]
        assert [queue.find(job_id).args for job_id in queue.engine.failed_job_ids("a")] == [[1]]

    def test_receivers_see_the_tenant_of_the_enqueue(self, queue, bill):
        tenants = []

        def receiver(**kwargs):
            tenants.append(current_tenant())

        job_enqueued.connect(receiver)
        with transaction.atomic(using=SALES), tenant("a"):
            bill.enqueue(1)
        job_enqueued.disconnect(receiver)
        assert tenants == ["a"]

    def test_duplicates_get_the_id_of_the_job_that_runs(self, queue, bill):
        stored = bill.using(msg_id="old").enqueue(1)
        with transaction.atomic(using=SALES):
            assert bill.using(msg_id="old").enqueue(1) == stored
            keyed = {bill.using(msg_id="new").enqueue(2) for _ in range(2)}
            unique = {bill.using(unique="until_started").enqueue(3) for _ in range(2)}
            bill.using(id="own").enqueue(4)
            with pytest.raises(DuplicateJobError):
                bill.using(id="own").enqueue(5)
        assert [job.id for job in queue.lease(9)] == [stored, *keyed, *unique, "own"]

    def test_waiting_jobs_count_toward_the_backlog(self, make_queue):
        queue = make_queue(PARTITION_BACKLOG=2)
        bill = queue.task(name="bill")(lambda self, order: None).using(partition_key="a")
        with transaction.atomic(using=SALES):
            with rolled_back(SALES):
                bill.enqueue(0)
            bill.enqueue(1)
            for _ in range(2):
                bill.using(msg_id="m").enqueue(2)
            with pytest.raises(QuotaExceeded):
                bill.enqueue(3)
        assert orders(queue) == [1, 2]

    def test_waiting_jobs_can_be_found_and_removed(self, queue, bill):
        other = queue.task(name="other")(lambda self, order: None)
        stored = bill.using(msg_id="old").enqueue(0)
        with transaction.atomic(using=SALES):
            bill.using(msg_id="old").enqueue(0)
            first, second, third = (bill.using(msg_id=order).enqueue(order) for order in (1, 2, 3))
            bill.using(msg_id=1).enqueue(1)
            bill.using(partition_key="b").enqueue(4)
            other.enqueue(5, partition_key="a")
            assert queue.find(first).args == [1]
            assert queue.for_tenant("b").cancel(first) == []
            assert queue.for_tenant("a").cancel([stored, first]) == [stored, first]
            assert queue.stop(second) == "cancelled"
            assert (queue.purge("b"), queue.purge_task(other)) == (1, 1)
            assert queue.find(first) is None
            assert bill.using(msg_id=3).enqueue(3) == third
            bill.using(msg_id=2).enqueue(6)
        assert orders(queue) == [3, 6]

    @pytest.mark.stores("sqlite", "redis")
    def test_a_batch_omits_the_members_that_were_rolled_back(self, queue, bill):
        with transaction.atomic(using=SALES), queue.batch(partition_key="a") as batch:
            bill.enqueue(1)
            with rolled_back(SALES):
                bill.enqueue(2)
        assert (queue.find_batch(batch.id).total, orders(queue)) == (1, [1])

    @pytest.mark.stores("sqlite", "redis")
    @pytest.mark.parametrize("alias", ["default", SALES])
    def test_each_member_follows_its_own_transaction(self, queue, bill, alias):
        with transaction.atomic(using=CRM), queue.batch(partition_key="a"):
            bill.enqueue(0)
            for order in range(1, 5):
                with (transaction.atomic if order % 2 else rolled_back)(alias):
                    bill.enqueue(order)
        assert orders(queue) == [0, 1, 3]

    def test_without_on_commit_nothing_waits(self, queue, bill):
        with rolled_back(SALES):
            bill.using(on_commit=False).enqueue(1)
        assert orders(queue) == [1]

    def test_a_read_only_transaction_is_not_awaited(self, queue, bill):
        with rolled_back(SALES), connections[SALES].cursor() as cursor:
            cursor.execute("SET TRANSACTION READ ONLY")
            bill.enqueue(1)
            assert orders(queue) == [1]
        with rolled_back(SALES):
            bill.enqueue(2)
        assert orders(queue) == []

    def test_a_batch_ignores_a_read_only_transaction(self, queue, bill):
        with queue.batch(partition_key="a"), rolled_back(SALES):
            with connections[SALES].cursor() as cursor:
                cursor.execute("SET TRANSACTION READ ONLY")
            bill.enqueue(1)
        assert orders(queue) == [1]

    def test_a_manual_transaction_is_refused(self, queue, bill):
        transaction.set_autocommit(False, SALES)
        try:
            with pytest.raises(TransactionManagementError, match=f"database '{SALES}'"):
                bill.enqueue(1)
            with mock.patch.dict(connections[SALES].settings_dict, AUTOCOMMIT=False):
                bill.enqueue(2)  # With this setting, every connection is in that state.
        finally:
            transaction.rollback(SALES)
            transaction.set_autocommit(True, SALES)
        assert orders(queue) == [2]


@real_transactions
@pytest.mark.parametrize(
    ("alias", "statement"),
    [
        ("default", "PRAGMA query_only = 1"),
        (SALES, "SET default_transaction_read_only = on"),
        (CRM, "SET SESSION TRANSACTION READ ONLY"),
    ],
)
def test_each_database_reports_that_it_is_read_only(alias, statement):
    connection = connections.create_connection(alias)
    if alias == "default" and connection.vendor != "sqlite":
        pytest.skip("This needs SQLite.")
    with connection.cursor() as cursor:
        assert not is_read_only(connection)
        cursor.execute(statement)
        assert is_read_only(connection)
    connection.close()


@real_transactions
def test_a_failed_transaction_is_not_queried():
    with rolled_back(SALES), connections[SALES].cursor() as cursor:
        with pytest.raises(DatabaseError):
            cursor.execute("SELECT 1 / 0")
        assert not is_read_only(connections[SALES])


@in_a_test_case
class TestInATestCase:
    @pytest.fixture
    def queue(self, settings):
        settings.VTRR = {"QUEUES": {"billing": {}}}
        yield get_queue("billing")
        get_queue("billing").runnables.clear()

    def test_only_the_projects_own_blocks_are_awaited(self, queue, bill):
        with TestCase.captureOnCommitCallbacks(using=SALES) as callbacks:
            bill.enqueue(1)
            assert_enqueued(bill, 1)
            with transaction.atomic(using=SALES, savepoint=False):
                bill.enqueue(2)
            with transaction.atomic(using=SALES):
                bill.enqueue(3)
                with pytest.raises(AssertionError, match="transaction on another database"):
                    assert_enqueued(bill, 3)
            with rolled_back(SALES), transaction.atomic(using=SALES):
                bill.enqueue(4)
            with transaction.atomic(using=SALES), transaction.atomic():
                bill.enqueue(5)
                assert_enqueued(bill, 5)
        assert (orders(queue), callbacks) == ([1, 2, 3, 5], [])

    def test_a_failed_query_in_a_job_loses_no_member(self, queue):
        billed = []
        bill = queue.task(name="bill")(lambda self, order: billed.append(order))

        @queue.task
        def sell(self):
            with queue.batch(), connections["default"].cursor() as cursor:
                cursor.execute("SELECT 1")
                bill.enqueue(1)
                with pytest.raises(DatabaseError):
                    cursor.execute("SELECT * FROM missing")

        sell.enqueue(partition_key="a")
        run_jobs(queue)
        assert billed == [1]

    def test_running_other_jobs_loses_no_waiting_job(self, queue, bill):
        @queue.task
        def remind(self):
            with transaction.atomic(using=SALES):
                bill.using(delay=60).enqueue(0)

        remind.enqueue(partition_key="a")
        with transaction.atomic(using=SALES):
            bill.enqueue(1)
            run_jobs(queue)
            bill.enqueue(2)
        assert (orders(queue), queue.depth().scheduled) == ([1, 2], 1)

    def test_a_job_that_enqueues(self, queue):
        billed = []
        bill = queue.task(name="bill")(lambda self, order: billed.append(order))

        @queue.task
        def sell(self):
            bill.enqueue(1)
            with rolled_back(SALES):
                bill.enqueue(2)
            with transaction.atomic(using=SALES):
                bill.enqueue(3)
                with rolled_back(SALES):
                    bill.enqueue(4)

        sell.enqueue(partition_key="a")
        run_jobs(queue)
        assert billed == [1, 3]
