"""Frequent statements read few rows, whatever the database's statistics say about the tables."""

import json
from datetime import UTC, datetime

import pytest
from django.db import connections, transaction
from django.db.models import Value
from django.db.models.functions import Concat

from tests.contract.jobs import (
    LEASE_SECONDS,
    ack_all,
    drain,
    end,
    job,
    outcome,
    put,
    take,
    take_prefetches,
)
from tests.contract.rows_read import rows_read
from tests.contract.stores import SQL_STORES
from tests.engine_calls import finish_and_lease
from tests.queues.locks import helpers as locks
from vtrr_django.db.bulk_insert import Table, insert_rows
from vtrr_django.db.store import Store
from vtrr_django.domain.job import Expiry, OutcomeKind, Renewal
from vtrr_django.domain.job.batch_status import BATCH_OPTION
from vtrr_django.domain.job.states import State
from vtrr_django.domain.job.task_pauses import TaskPauses
from vtrr_django.domain.payloads.payload import change_options
from vtrr_django.domain.settings.per_tenant import Plan
from vtrr_django.domain.settings.rates import check_rate
from vtrr_django.engines.shared.history_pages import HistoryPages
from vtrr_django.models import BatchMember, CompletedJob, Partition
from vtrr_django.models.batches import MEMBER
from vtrr_django.models.tables import COMPLETED, FAILED, JOB, LOCK, PARTITION, RESULT

pytestmark = pytest.mark.stores(*SQL_STORES)

TABLES = (JOB, PARTITION, COMPLETED, FAILED, RESULT, MEMBER, LOCK)
FLOOD = 1500
BATCH = "b" * 36
RATE = check_rate("1/h", "rate")


def analyze(store):
    connection = connections[store.alias]
    with connection.cursor() as cursor:
        if connection.vendor == "postgresql":
            # While a queue is in use, VACUUM rarely gets the lock that it needs to truncate.
            cursor.execute(f"VACUUM (ANALYZE, TRUNCATE false) {', '.join(TABLES)}")
        elif connection.vendor == "mysql":
            cursor.execute(f"ANALYZE TABLE {', '.join(TABLES)}")
            cursor.fetchall()
        else:
            cursor.execute("ANALYZE")


def forget_statistics(store):
    connection = connections[store.alias]
    with connection.cursor() as cursor:
        if connection.vendor == "sqlite":
            cursor.execute("ANALYZE")
            cursor.execute("DELETE FROM sqlite_stat1")
            cursor.execute("ANALYZE sqlite_master")
            return
        for table in TABLES:
            if connection.vendor == "postgresql":
                cursor.execute("DELETE FROM pg_statistic WHERE starelid = %s::regclass", [table])
            cursor.execute(f"TRUNCATE TABLE {table}")


def insert_copies(store, row, unique):
    """Insert FLOOD rows that only differ in one field. bulk_create() would take most of a test."""
    connection = connections[store.alias]
    values = {
        field.column: field.get_db_prep_save(getattr(row, field.attname), connection)
        for field in row._meta.concrete_fields
        if not (field.primary_key or field.has_db_default())
    }
    rows = [list((values | {unique: f"idle {n}"}).values()) for n in range(FLOOD)]
    table = Table(row._meta.db_table, list(values), key=", ".join(row._meta.constraints[0].fields))
    Store(store.alias).transact(lambda cursor: insert_rows(cursor, [table], rows))


@pytest.fixture
def flooded(store, statistics):
    """A queue with many ready jobs, scheduled jobs, idle tenants and completed jobs."""
    engine = store.engine(partition_limit=100)
    forget_statistics(store)
    if statistics in ("empty table", "two rows"):
        other = store.engine(cost="runtime")
        put(other, *"abcd" * 25)
        ack_all(other, take(other, 100))
        for model in (CompletedJob, Partition):
            model.objects.using(store.alias).all().delete()
        if statistics == "two rows":
            put(other, "a", "a", "a", "a")
            ack_all(other, take(other, 2))
        analyze(store)
    put(engine, *["large"] * FLOOD, "a", "b", "c")
    put(engine, *["large"] * FLOOD, delay=3600.0)
    insert_copies(store, Partition(queue=engine.name), "partition_key")
    insert_copies(store, BatchMember(queue=engine.name, batch=BATCH), "job_id")
    times = dict.fromkeys(["created_at", "ready_at", "completed_at"], datetime.now(UTC))
    insert_copies(store, CompletedJob(queue=engine.name, **times), "id")
    if statistics == "full table":
        analyze(store)
    yield engine
    forget_statistics(store)


def take_turns(engine, leased):
    assert engine.standings([leased.partition_key, "large"], leased).own
    engine.advance(leased.partition_key, 0.001)
    engine.reset_timeouts(leased.id, leased.token)
    assert engine.fail_ready(put(engine, "c")[0], "reason", "error")


def pause_task(engine):
    assert engine.replace_task_pauses(engine.task_pauses(), pauses := TaskPauses(("task",)))
    ids = [one.id for one in engine.jobs(State.READY, partition_key="large", limit=10).jobs]
    assert len(engine.set_aside(ids, pauses)) == 10
    assert len(engine.restore(ids)) == 10


def use_many_slots(engine):
    put(engine, *"defghijk" * 3)
    leased = [take(engine)[0] for _ in range(30)]
    assert all(end(engine, one) for one in leased)
    assert engine.idle_queues([engine]) == set()


def use(store, engine):
    """Call everything that a busy producer or worker calls."""
    member = change_options('{"args":[],"kwargs":{}}', {BATCH_OPTION: BATCH})
    for batch in (1, 5):
        first, *others = take(engine, batch)
        assert engine.take_msg_id(first.id, first.token, "running", "spare")
        [own] = engine.read_jobs([first.id], ["running", "other"])
        assert engine.ids_with_prefix("run") == [first.id]
        absorbs = engine.read_jobs(put(engine, "c", "c", payload=member))
        assert engine.change_jobs([own.change(msg_id="changed", absorbs=absorbs)]) == [True]
        assert engine.lease_tokens([one.id for one in (first, *others)])
        assert engine.replace_payload(engine.job(first.id), member)
        for runtime in (None, 0.0):
            renewal = Renewal(job_id=first.id, token=first.token, runtime=runtime)
            engine.renew([renewal], lease_seconds=LEASE_SECONDS)
        engine.mark_stopping({one.token: one.id for one in (first, *others)})
        take_turns(engine, first)
        engine.grant_grace(1.0, 300.0)
        acks = [outcome(OutcomeKind.ACK, one, result="1") for one in (first, *others)]
        leased = finish_and_lease(engine, acks, 4, worker_id="w", lease_seconds=LEASE_SECONDS)[1]
        kinds = (OutcomeKind.RETRY, OutcomeKind.RELEASE, OutcomeKind.FAIL)
        assert all(end(engine, one, kind) for one, kind in zip(leased, kinds, strict=False))
        assert engine.find(first.id).status == "completed"
        assert store.lapse(engine.name, "w") == 1
        lost = take(engine, batch)
        assert engine.leases_with_prefix(lost[0].token[:12])
        assert engine.expire([Expiry(job_id=one.id, token=one.token) for one in lost])
        put(engine, "new")
        put(engine, "large", priority=1)
        put(engine, "a", msg_id=f"key {batch}")
        put(engine, "a", id=f"id-{batch}", given_id=True)
        put(engine, "b", delay=1e-6)
        assert engine.job(f"id-{batch}")
        assert engine.count_waiting(["large", "idle 1"], 50) == {"large": 100, "idle 1": 0}
        assert engine.cancel(put(engine, "c", "d"))
        assert engine.cancel(put(engine, "c", "d", payload=member))
    with transaction.atomic(using=store.alias):
        put(engine, "a", msg_id="in a transaction")
        assert engine.finish_in_transaction(outcome(OutcomeKind.ACK, take(engine)[0]))
    engine.reclaim()
    measured = store.engine_named(engine.name, cost="runtime", reserve=1)
    put(measured, "large", payload=json.dumps({"args": ["x" * 99_000], "kwargs": {}}), priority=9)
    for _ in range(6):  # The other tenants run out of jobs.
        assert all(ack_all(measured, take_prefetches(measured, 2, 1, capacity=8)))
    use_many_slots(store.engine_named(engine.name, cost="runtime", limit=100))
    limited = store.engine_named(engine.name, partition_rate={})
    limited.on_unknown_plans = lambda keys: limited.declare(dict.fromkeys(keys, Plan(RATE)))
    put(limited, "a", "a")
    assert drain(limited, 2)
    limited.throttle("a", 0.0)
    Partition.objects.using(store.alias).filter(blocked_until__gt=0).update(blocked_until=1)
    assert not take(limited)
    assert limited.waiting_share() == 0


@pytest.mark.stores("sqlite", "postgres", slow=["mariadb"])
@pytest.mark.parametrize(
    "statistics",
    ["none", "empty table", "two rows", pytest.param("full table", marks=pytest.mark.slow)],
)
@pytest.mark.extended
def test_no_frequent_statement_reads_a_backlog(store, flooded, statistics):
    with rows_read(store.alias) as statements:
        pause_task(flooded)
        use(store, flooded)
    if statistics != "full table":
        # No hint makes MariaDB skip equal keys. The sweep then scans an index, but no rows.
        statements = [(rows, sql) for rows, sql in statements if "INDEX FOR GROUP BY" not in sql]
    # Only this test uses Django's ORM, which quotes names.
    ours = [(rows, sql) for rows, sql in statements if not sql.startswith(('UPDATE "', "UPDATE `"))]
    assert len(ours) > 80
    slow = [f"{rows} rows: {sql}" for rows, sql in ours if rows > FLOOD / 3]
    assert not slow, "\n".join(slow)


@pytest.mark.extended
@pytest.mark.parametrize(
    ("deleted_rows", "analyzed_rows"), [(0, 2), (300, 2), (2 * FLOOD, 2), (0, FLOOD)]
)
def test_no_statement_of_a_lock_reads_its_backlog(
    store, make_queue, request, deleted_rows, analyzed_rows
):
    """An earlier backlog leaves empty pages, which change the costs of PostgreSQL's plans."""
    forget_statistics(store)
    request.addfinalizer(lambda: forget_statistics(store))
    queue = make_queue()
    if deleted_rows:
        locks.put(queue, range(deleted_rows), lock_limit=2)
        with connections[store.alias].cursor() as cursor:
            for table in (LOCK, JOB, PARTITION):
                cursor.execute(f"DELETE FROM {table}")
    locks.put(queue, range(analyzed_rows), lock_limit=2)
    analyze(store)
    *_, last = locks.put(queue, range(analyzed_rows, 2 * FLOOD), lock_limit=2)
    with rows_read(store.alias) as statements:
        locks.put(queue, "A", lock_limit=2, delay=1e-6)
        locks.put(queue, "BC", lock="y", lock_limit=2)
        first, *others = queue.lease(10)
        assert queue.retry(first)
        assert all(queue.finish([outcome(OutcomeKind.ACK, one) for one in others]))
        assert queue.lease(10)
        assert queue.cancel([last, first.id])
        queue.source.repair_locks()
        locks.put(queue, "D", lock_limit=2, priority=-1)
        locks.put(queue, "E", lock_limit=2, priority=1)
        assert queue.locks.removed_queues.names() == []
    assert max(statements)[0] < FLOOD / 2, max(statements)


@pytest.mark.extended
@pytest.mark.stores("sqlite", slow=["postgres", "mariadb"])
@pytest.mark.parametrize(
    "statistics", [pytest.param("two rows", marks=pytest.mark.slow), "full table"]
)
def test_erasing_a_tenant_does_not_read_other_tenants_rows(store, flooded):
    put(flooded, "erased")
    drained = [one for one in take(flooded, 5) if one.partition_key == "erased"]
    assert ack_all(flooded, drained) == [True]
    with rows_read(store.alias) as statements:
        assert list(flooded.erase("erased")) == [{"completed": 1}]
    assert max(statements)[0] < FLOOD / 3, max(statements)


def test_promoting_a_batch_does_not_read_all_due_jobs(store):
    engine = store.engine()
    engine.enqueue(
        [job("large", due_at=datetime(2100, 1, 1, tzinfo=UTC)) for _ in range(FLOOD)], {}
    )
    engine.skip_delay()
    analyze(store)
    with rows_read(store.alias) as statements:
        engine.reclaim(10)
    assert engine.depth().ready == 10
    forget_statistics(store)
    assert max(statements)[0] < FLOOD / 3, max(statements)


@pytest.mark.stores("postgres")
def test_the_callers_planner_settings_are_kept(store):
    engine = store.engine()
    show = "SELECT " + ", ".join(
        f"current_setting('{name}')" for name in ("enable_seqscan", "enable_sort", "jit")
    )
    with connections[store.alias].cursor() as cursor:
        put(engine, "a", "a")
        drain(engine)
        cursor.execute(show)
        assert cursor.fetchone()[:2] == ("on", "on")
        with transaction.atomic(using=store.alias):
            cursor.execute("SET LOCAL enable_sort TO off; SET LOCAL jit TO on")
            [job_id] = put(engine, "a", msg_id="m")
            assert engine.find(job_id)
            cursor.execute(show)
            assert cursor.fetchone() == ("on", "off", "on")


@pytest.mark.extended
@pytest.mark.parametrize("statistics", ["empty table", "full table"])
def test_a_page_of_the_history_reads_only_its_rows(store, flooded):
    """The tenant "" has half of the rows, and they are the older half."""
    times = dict.fromkeys(["created_at", "ready_at", "completed_at"], datetime.now(UTC))
    CompletedJob.objects.using(store.alias).update(id=Concat(Value("old "), "id"))
    insert_copies(store, CompletedJob(queue=flooded.name, partition_key="new", **times), "id")
    for key in ("", "new", "unknown"):
        history, after = HistoryPages(Store(store.alias), flooded.name, key), None
        for limit in (10, 1000, 10):
            with rows_read(store.alias) as statements:
                after = history.page("completed", after, limit).next
            assert sum(rows for rows, _ in statements) <= 10 * limit + 20, (key, statements)
